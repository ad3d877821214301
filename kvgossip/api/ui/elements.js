"use strict";
// Sets and maps: their members or fields, page by page, and the forms that change them.

const ELEMENTS = { set: ["members", "member"], map: ["fields", "field"] };
const PAGE_ELEMENTS = 200;

async function showElements(pane, kind, name, onChange) {
  const isCurrent = beginRender(pane);
  const [pluralNoun, noun] = ELEMENTS[kind];
  const path = `/v1/${kind}/${encodeURIComponent(name)}`;
  const note = el("p", { class: "notice bad", role: "alert" });
  const [size, ttl, body, fieldPane] = [el("span"), el("span"), el("tbody"), el("div")];
  const prefix = el("input", { type: "search", placeholder: "Filter by prefix", "aria-label": `Filter ${pluralNoun} by prefix`, oninput: () => attempt(() => loadPage("")) });
  const more = el("button", { type: "button", class: "small", onclick: () => attempt(() => loadPage(cursor)), hidden: true }, "Load more");
  let cursor = "";

  const attempt = async (action) => {
    setText(note, "");
    try { await action(); } catch (error) { setText(note, error.message); }
  };
  const refresh = async () => { onChange(); await loadPage(""); await showSummary(); };

  async function showSummary() {
    const item = await summaryOf(kind, name);
    const count = async () => {
      setText(size, "Counting…");
      setText(size, plural((await requestJson(`${path}?count`, { timeoutMs: 60_000 })).count, noun));
    };
    const counter = el("button", { type: "button", class: "link", onclick: () => attempt(count) }, "Count");
    fill(size, item ? countText(item) : cursor ? "Unknown" : "–", !item?.is_count_exact && (item || cursor) && [" · ", counter]);
    setText(ttl, ttlText(item?.expires_ms));
  }

  /** Append the page of elements at the cursor `from`, or reload from the start if it is empty. */
  async function loadPage(from) {
    const isNewest = beginRender(body);
    more.disabled = true;
    const response = await request(`${path}?limit=${PAGE_ELEMENTS}&prefix=${encodeURIComponent(prefix.value)}${from && `&cursor=${encodeURIComponent(from)}`}`);
    // Keep a number's source text if the browser provides it, because JavaScript would round a large integer.
    const result = JSON.parse(await response.text(), (_, value, context) => (typeof value === "number" ? context?.source ?? value : value));
    if (!isNewest()) return;
    if (!from) fill(body);
    body.append(...(kind === "set" ? result.members.map((member) => rowOf(member)) : Object.entries(result.fields).map(([field, value]) => rowOf(field, value))));
    cursor = result.cursor || "";
    const none = prefix.value ? `No ${pluralNoun} start with this prefix.` : `This ${kind} is empty. Adding a ${noun} creates it.`;
    if (!body.childElementCount && !cursor) body.append(el("tr", {}, el("td", { class: "empty" }, none)));
    more.hidden = !cursor;
    more.disabled = false;
  }

  function rowOf(element, value) {
    const remove = async () => {
      await request(`${path}?${noun}=${encodeURIComponent(element)}`, { method: "DELETE" });
      row.remove();
      onChange();
      await showSummary();
    };
    const open = async () => {
      await showValue(fieldPane, fieldTarget(name, element), () => attempt(refresh));
      fieldPane.scrollIntoView({ block: "nearest" });
    };
    const row = el("tr", {},
      el("th", { scope: "row" }, kind === "map" ? el("button", { type: "button", class: "link", onclick: () => attempt(open) }, nameElement(element)) : nameElement(element)),
      kind === "map" && el("td", { class: "value" }, previewOf(value)),
      el("td", {}, confirmButton("Remove…", `Remove this ${noun}?`, "Remove", remove, "write", name)));
    return row;
  }

  const element = el("input", { "aria-label": `New ${noun}`, placeholder: `New ${noun}`, required: true });
  const value = kind === "map" && el("input", { "aria-label": "Field value", placeholder: "Value" });
  const add = (event) => {
    event.preventDefault();
    attempt(async () => {
      const options = kind === "map" ? { body: value.value, headers: { "Content-Type": "text/plain" } } : {};
      await request(`${path}?${noun}=${encodeURIComponent(element.value)}`, { method: "PUT", ...options });
      event.target.reset();
      await refresh();
    });
  };
  const removeAll = async () => { await request(path, { method: "DELETE", timeoutMs: 60_000 }); await refresh(); };

  await loadPage("");
  await showSummary();
  if (!isCurrent()) return;
  fill(pane, detailCard({
    type: kind,
    name,
    actions: confirmButton("Delete…", `Delete ${escapeInvisible(name)} with all its ${pluralNoun}?`, "Delete", removeAll, "write", name),
    body: [
      note,
      el("div", { class: "caption" }, el("h2", {}, kind === "set" ? "Members" : "Fields"), more, prefix),
      el("div", { class: "elements scroll" }, el("table", {}, body)),
      el("form", { class: "toolbar", onsubmit: add }, element, value, requirePermission("write", name, el("button", {}, "Add"))),
    ],
    facts: [["Size", size], ["TTL", ttl]],
  }), fieldPane);
}

/** Shorten a field's value for display in the table. */
function previewOf(value) {
  const text = value !== null && typeof value === "object" && "base64" in value ? "(binary)" : typeof value === "string" ? value : JSON.stringify(value);
  return text.length > 200 ? `${text.slice(0, 200)}…` : text;
}
