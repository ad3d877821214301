"use strict";
// Sets and maps: their members or fields, page by page, and the forms that change them.

const ELEMENTS = { set: ["members", "member"], map: ["fields", "field"] };
const PAGE_ELEMENTS = 200;

async function showElements(pane, kind, name, onChange) {
  const isWanted = claim(pane);
  const [many, one] = ELEMENTS[kind];
  const path = `/v1/${kind}/${encodeURIComponent(name)}`;
  const note = el("p", { class: "notice bad", role: "alert" });
  const [size, ttl, body, fieldPane] = [el("span"), el("span"), el("tbody"), el("div")];
  const prefix = el("input", { type: "search", placeholder: "Filter by prefix", "aria-label": `Filter ${many} by prefix`, oninput: () => attempt(() => page("")) });
  const more = el("button", { type: "button", class: "small", onclick: () => attempt(() => page(cursor)), hidden: true }, "Load more");
  let cursor = "";

  const attempt = async (act) => {
    setText(note, "");
    try { await act(); } catch (error) { setText(note, error.message); }
  };
  const changed = async () => { onChange(); await page(""); await showSummary(); };

  async function showSummary() {
    const item = await summaryOf(kind, name);
    const count = async () => {
      setText(size, "Counting…");
      setText(size, plural((await askJson(`${path}?count`, { patienceMs: 60_000 })).count, one));
    };
    const counter = el("button", { type: "button", class: "link", onclick: () => attempt(count) }, "Count");
    fill(size, item ? countText(item) : cursor ? "Unknown" : "–", !item?.is_count_exact && (item || cursor) && [" · ", counter]);
    setText(ttl, ttlText(item?.expires_ms));
  }

  /** Show the elements from `from` on, or all anew if that is empty. */
  async function page(from) {
    const isNewest = claim(body);
    more.disabled = true;
    const answer = await ask(`${path}?limit=${PAGE_ELEMENTS}&prefix=${encodeURIComponent(prefix.value)}${from && `&cursor=${encodeURIComponent(from)}`}`);
    // A number keeps its digits where the browser provides them: JavaScript would round a large one.
    const found = JSON.parse(await answer.text(), (_, value, context) => (typeof value === "number" ? context?.source ?? value : value));
    if (!isNewest()) return;
    if (!from) fill(body);
    body.append(...(kind === "set" ? found.members.map((member) => rowOf(member)) : Object.entries(found.fields).map(([field, value]) => rowOf(field, value))));
    cursor = found.cursor || "";
    const none = prefix.value ? `No ${many} start with this prefix.` : `This ${kind} is empty. Adding a ${one} creates it.`;
    if (!body.childElementCount && !cursor) body.append(el("tr", {}, el("td", { class: "empty" }, none)));
    more.hidden = !cursor;
    more.disabled = false;
  }

  function rowOf(element, value) {
    const remove = async () => {
      await ask(`${path}?${one}=${encodeURIComponent(element)}`, { method: "DELETE" });
      row.remove();
      onChange();
      await showSummary();
    };
    const open = async () => {
      await showValue(fieldPane, fieldTarget(name, element), () => attempt(changed));
      fieldPane.scrollIntoView({ block: "nearest" });
    };
    const row = el("tr", {},
      el("th", { scope: "row" }, kind === "map" ? el("button", { type: "button", class: "link", onclick: () => attempt(open) }, named(element)) : named(element)),
      kind === "map" && el("td", { class: "value" }, shortOf(value)),
      el("td", {}, asking("Remove…", `Remove this ${one}?`, "Remove", remove, "write", name)));
    return row;
  }

  const element = el("input", { "aria-label": `New ${one}`, placeholder: `New ${one}`, required: true });
  const value = kind === "map" && el("input", { "aria-label": "Field value", placeholder: "Value" });
  const add = (event) => {
    event.preventDefault();
    attempt(async () => {
      const options = kind === "map" ? { body: value.value, headers: { "Content-Type": "text/plain" } } : {};
      await ask(`${path}?${one}=${encodeURIComponent(element.value)}`, { method: "PUT", ...options });
      event.target.reset();
      await changed();
    });
  };
  const removeAll = async () => { await ask(path, { method: "DELETE", patienceMs: 60_000 }); await changed(); };

  await page("");
  await showSummary();
  if (!isWanted()) return;
  fill(pane, detailCard({
    type: kind,
    name,
    actions: asking("Delete…", `Delete ${plain(name)} with all its ${many}?`, "Delete", removeAll, "write", name),
    body: [
      note,
      el("div", { class: "caption" }, el("h2", {}, kind === "set" ? "Members" : "Fields"), more, prefix),
      el("div", { class: "elements scroll" }, el("table", {}, body)),
      el("form", { class: "toolbar", onsubmit: add }, element, value, guarded("write", name, el("button", {}, "Add"))),
    ],
    facts: [["Size", size], ["TTL", ttl]],
  }), fieldPane);
}

/** The value of a field in a table. */
function shortOf(value) {
  const text = value !== null && typeof value === "object" && "base64" in value ? "(binary)" : typeof value === "string" ? value : JSON.stringify(value);
  return text.length > 200 ? `${text.slice(0, 200)}…` : text;
}
