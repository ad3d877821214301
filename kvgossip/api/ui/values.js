"use strict";
// Reads, writes and displays a single value: a `kv` key or a map field. The API treats both alike.

const UTF8_DECODER = new TextDecoder("utf-8", { fatal: true, ignoreBOM: true });

/** A *target* identifies a value: the `path` and `query` of its URL, its display name, the key whose permission applies, and the
 *  CLI commands that write it. */
const keyTarget = (name) => ({ type: "kv", path: `/v1/kv/${encodeURIComponent(name)}`, query: [], name, key: name, edit: ["edit", name], put: ["put", name, "FILE"] });
const fieldTarget = (map, field) => ({
  type: "field", path: `/v1/map/${encodeURIComponent(map)}`, query: [`field=${encodeURIComponent(field)}`], name: field, key: map, edit: ["map-set", map, field, "TEXT"], put: null,
});

const urlOf = (target, ...more) => {
  const query = [...target.query, ...more].join("&");
  return target.path + (query && `?${query}`);
};

/** Browsers normalize `.` and `..` in URL paths, so keys with these names go through the batch endpoint. */
const isDotSegment = (target) => target.type === "kv" && /^\.\.?$/.test(target.key);

async function runAsBatch(operation) {
  const response = await request("/v1/batch", { method: "POST", body: `${JSON.stringify(operation)}\n` });
  const line = JSON.parse((await response.text()).split("\n")[0]);
  if (line.status < 400) return line;
  throw new HttpError(line.status, line.problem || {});
}

const bytesOf = (base64) => Uint8Array.from(atob(base64), (character) => character.charCodeAt(0));

/** Fetch a value with its metadata, or null if it does not exist. Throws `HttpError`. */
async function readValue(target) {
  try {
    if (isDotSegment(target)) {
      const line = await runAsBatch({ op: "get", key: target.key });
      return valueOf(bytesOf(line.value_base64), { ...line, expiresMs: line.expires_ms });
    }
    const response = await request(urlOf(target), { headers: { Accept: "*/*" } });
    const header = (name) => response.headers.get(name);
    return valueOf(new Uint8Array(await response.arrayBuffer()), {
      etag: header("ETag"), type: header("Content-Type"), dot: header("Kv-Dot"), stamp: header("Kv-Stamp"), expiresMs: Number(header("Kv-Expires")) || 0,
    });
  } catch (error) {
    if (error.status === 404) return null;
    throw error;
  }
}

function valueOf(body, metadata = {}) {
  let text = null;
  try { text = UTF8_DECODER.decode(body); } catch { /* the value is binary */ }
  return { body, text, ...metadata, writtenMs: Number(String(metadata.stamp || "").split(".")[0]) };
}

/** Write a value, or delete it if `body` is null. Throws `HttpError`, with status 412 if the ETag no longer matches. */
async function writeValue(target, body, { etag, type, ttl } = {}) {
  if (isDotSegment(target)) { // batches have no preconditions, so compare the ETag first
    if ((await readValue(target))?.etag !== etag) throw new HttpError(412, {});
    return runAsBatch(body == null ? { op: "delete", key: target.key } : { op: "put", key: target.key, value: body, type, ...(ttl ? { ttl } : {}) });
  }
  const headers = etag ? { "If-Match": etag } : { "If-None-Match": "*" };
  if (body == null) return request(urlOf(target), { method: "DELETE", headers });
  const more = ttl ? [`ttl=${encodeURIComponent(ttl)}`] : [];
  return request(urlOf(target, ...more), { method: "PUT", body, headers: { ...headers, "Content-Type": type || "text/plain" } });
}

const isInteger = (value) => /^-?(0|[1-9]\d{0,17})$/.test(value?.text || "");

/** Show the value of a target in `pane`. `onChange` is called after it was written or deleted. */
async function showValue(pane, target, onChange) {
  const isCurrent = beginRender(pane);
  const value = await readValue(target);
  const type = target.type === "kv" && isInteger(value) ? (await summaryOf("kv", target.key))?.kind ?? "kv" : target.type;
  if (!isCurrent()) return;
  const reload = () => showValue(pane, target, onChange);
  const refresh = async () => { onChange(); await reload(); };
  const editor = (label) => requirePermission("write", target.key, el("button", { type: "button", onclick: () => editValue(pane, target, value, onChange) }, label));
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
      await reload();
      pane.prepend(el("p", { class: "notice bad", role: "alert" }, "The value has changed since you opened it, so it was not deleted."));
      return;
    }
    await refresh();
  };
  const readOnlyReason = uneditableReason(value);
  const editCommand = value.text == null ? target.put : target.edit;
  const replicas = el("span", {}, "…");
  fill(pane, detailCard({
    type,
    name: target.name,
    key: target.key,
    actions: [
      !readOnlyReason && editor("Edit"),
      versions,
      el("button", { type: "button", onclick: () => saveFile(value, target.name) }, "Download"),
      confirmButton("Delete…", `Delete ${escapeInvisible(target.name)}?`, "Delete", remove, "write", target.key),
    ],
    body: [
      showBody(value),
      readOnlyReason && [el("p", { class: "soft" }, `${readOnlyReason}${editCommand ? " Use the command line instead:" : ""}`), editCommand && nodeCommandBox(...editCommand)],
      isInteger(value) && !isDotSegment(target) && incrementForm(target, refresh),
    ],
    facts: [
      ["Size", formatBytes(value.body.length)],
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
  const name = crypto.getRandomValues(new Uint32Array(4)).join("-"); // the idempotency key, so that a retry counts only once
  const add = async (event) => {
    event.preventDefault();
    try {
      await request(urlOf(target, `add=${encodeURIComponent(amount.value)}`), { method: "POST", headers: { "Idempotency-Key": name } });
      await onDone();
    } catch (error) {
      setText(note, error.message);
    }
  };
  return el("form", { class: "row", onsubmit: add }, amount, requirePermission("write", target.key, el("button", {}, "Increment")), note);
}
