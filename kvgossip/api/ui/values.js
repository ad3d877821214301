"use strict";
// A value under one name: a `kv` key or the field of a map. The API treats both alike.

const CHARS = new TextDecoder("utf-8", { fatal: true, ignoreBOM: true });

/** Where a value is: `path` and `query` of its address, what a person calls it, the key whose permission it needs,
 *  and the commands that write it. */
const keyTarget = (name) => ({ type: "kv", path: `/v1/kv/${encodeURIComponent(name)}`, query: [], name, key: name, edit: ["edit", name], put: ["put", name, "FILE"] });
const fieldTarget = (map, field) => ({
  type: "field", path: `/v1/map/${encodeURIComponent(map)}`, query: [`field=${encodeURIComponent(field)}`], name: field, key: map, edit: ["map-set", map, field, "TEXT"], put: null,
});

const addressOf = (target, ...more) => {
  const query = [...target.query, ...more].join("&");
  return target.path + (query && `?${query}`);
};

/** Browsers take `/v1/kv/..` for `/v1/`, so these two names are read and written by a batch. */
const isFolderSign = (target) => target.type === "kv" && /^\.\.?$/.test(target.key);

async function inBatch(operation) {
  const answer = await ask("/v1/batch", { method: "POST", body: `${JSON.stringify(operation)}\n` });
  const line = JSON.parse((await answer.text()).split("\n")[0]);
  if (line.status < 400) return line;
  throw new Refusal(line.status, line.problem || {});
}

const bytesOf = (base64) => Uint8Array.from(atob(base64), (letter) => letter.charCodeAt(0));

/** The value and what is known of it; null if there is none. Throws a `Refusal`. */
async function readValue(target) {
  try {
    if (isFolderSign(target)) {
      const line = await inBatch({ op: "get", key: target.key });
      return valueOf(bytesOf(line.value_base64), { ...line, expiresMs: line.expires_ms });
    }
    const answer = await ask(addressOf(target), { headers: { Accept: "*/*" } });
    const head = (name) => answer.headers.get(name);
    return valueOf(new Uint8Array(await answer.arrayBuffer()), {
      etag: head("ETag"), type: head("Content-Type"), dot: head("Kv-Dot"), stamp: head("Kv-Stamp"), expiresMs: Number(head("Kv-Expires")) || 0,
    });
  } catch (error) {
    if (error.status === 404) return null;
    throw error;
  }
}

function valueOf(body, known = {}) {
  let text = null;
  try { text = CHARS.decode(body); } catch { /* it is no text */ }
  return { body, text, ...known, writtenMs: Number(String(known.stamp || "").split(".")[0]) };
}

/** Write, or with `body` null delete. Throws a `Refusal`, with status 412 if the value is no more `etag`. */
async function writeValue(target, body, { etag, type, ttl } = {}) {
  if (isFolderSign(target)) { // a batch has no conditions, so look first
    if ((await readValue(target))?.etag !== etag) throw new Refusal(412, {});
    return inBatch(body == null ? { op: "delete", key: target.key } : { op: "put", key: target.key, value: body, type, ...(ttl ? { ttl } : {}) });
  }
  const headers = etag ? { "If-Match": etag } : { "If-None-Match": "*" };
  if (body == null) return ask(addressOf(target), { method: "DELETE", headers });
  const more = ttl ? [`ttl=${encodeURIComponent(ttl)}`] : [];
  return ask(addressOf(target, ...more), { method: "PUT", body, headers: { ...headers, "Content-Type": type || "text/plain" } });
}

const isInteger = (value) => /^-?(0|[1-9]\d{0,17})$/.test(value?.text || "");

/** Show the value of a target in `pane`. `onChange` is called after it was written or deleted. */
async function showValue(pane, target, onChange) {
  const isWanted = claim(pane);
  const value = await readValue(target);
  const type = target.type === "kv" && isInteger(value) ? (await summaryOf("kv", target.key))?.kind ?? "kv" : target.type;
  if (!isWanted()) return;
  const again = () => showValue(pane, target, onChange);
  const changed = async () => { onChange(); await again(); };
  const editor = (label) => guarded("write", target.key, el("button", { type: "button", onclick: () => editValue(pane, target, value, onChange) }, label));
  const versions = type !== "field" && historyButton("kv", target.key);
  if (value === null) {
    const absent = el("div", { class: "empty" }, el("p", {}, `This ${type === "field" ? "field" : "key"} does not exist.`), el("div", { class: "row" }, editor("Create it"), versions));
    fill(pane, detailCard({ type, name: target.name, key: target.key, body: absent }));
    return;
  }
  const remove = async () => {
    try {
      await writeValue(target, null, value);
    } catch (error) {
      if (error.status !== 412) throw error;
      await again();
      pane.prepend(el("p", { class: "notice bad", role: "alert" }, "The value has changed since you opened it, so it was not deleted."));
      return;
    }
    await changed();
  };
  const whyNot = whyNotEdited(value);
  const byCommand = value.text == null ? target.put : target.edit;
  const replicas = el("span", {}, "…");
  fill(pane, detailCard({
    type,
    name: target.name,
    key: target.key,
    actions: [
      !whyNot && editor("Edit"),
      versions,
      el("button", { type: "button", onclick: () => saveFile(value, target.name) }, "Download"),
      asking("Delete…", `Delete ${plain(target.name)}?`, "Delete", remove, "write", target.key),
    ],
    body: [
      showBody(value),
      whyNot && [el("p", { class: "soft" }, `${whyNot}${byCommand ? " Use the command line instead:" : ""}`), byCommand && commandHere(...byCommand)],
      isInteger(value) && !isFolderSign(target) && incrementForm(target, changed),
    ],
    facts: [
      ["Size", bytes(value.body.length)],
      ["Content type", value.type || "None"],
      ["TTL", ttlText(value.expiresMs)],
      ["Modified", value.writtenMs ? fullTime(value.writtenMs) : "–"],
      ["Replicas", replicas],
    ],
  }));
  replicasOf(value.dot).then((text) => setText(replicas, text));
}

/** Increments a counter. Unlike an edit, that loses no concurrent increment. */
function incrementForm(target, onDone) {
  const amount = el("input", { type: "number", step: 1, value: 1, required: true, "aria-label": "Amount" });
  const note = el("span", { class: "bad", role: "alert" });
  const name = crypto.getRandomValues(new Uint32Array(4)).join("-"); // a repeat after a lost answer counts nothing
  const add = async (event) => {
    event.preventDefault();
    try {
      await ask(addressOf(target, `add=${encodeURIComponent(amount.value)}`), { method: "POST", headers: { "Idempotency-Key": name } });
      await onDone();
    } catch (error) {
      setText(note, error.message);
    }
  };
  return el("form", { class: "row", onsubmit: add }, amount, guarded("write", target.key, el("button", {}, "Increment")), note);
}
