"use strict";
// Reads and conditional writes of `kv` keys, `mv` keys and map fields, behind one interface.
//
// A *target* has a `type`, a display `name`, the `key` whose permission applies, and the methods `read` and `write`.
// `read()` returns a *state*: the `values` (none, one, or the siblings of an `mv` key) and their `etag`.
// `write(state, value, copies)` replaces that state, or deletes it if `value` is null. It fails with 412 if the state is outdated,
// unless the state has `isForced`: a user who was told of a change must be able to replace a value that keeps changing.
// Only the changes that are passed to `applyChange` call it.
/* exported keyTarget, fieldTarget, mvTarget, isSameState, holdsOnly, readLatest, keptTtl, requestDataJson */

const UTF8_DECODER = new TextDecoder("utf-8", { fatal: true, ignoreBOM: true });
const NO_VALUE = { values: [] };
const TTL_UNITS_S = { ms: 0.001, s: 1, m: 60, h: 3600, d: 86_400 };
const TTL_MS_MAX = 315_360_000_000;
const KEEP_TTL = "keep";
const COPIES_TIMEOUT_MS = 10_000;
let clockOffsetMs = 0;

/** The time on the node, which decides when values expire. The browser's clock may be wrong. */
const nodeNow = () => Date.now() + clockOffsetMs;
const remainingTtl = (expiresMs) => (expiresMs ? `${Math.min(Math.max(1, expiresMs - nodeNow()), TTL_MS_MAX)}ms` : "");
const bytesOf = (base64) => Uint8Array.from(atob(base64), (character) => character.charCodeAt(0));
const base64Of = (bytes) => btoa(Array.from(bytes, (byte) => String.fromCharCode(byte)).join(""));
const isSameBytes = (left, right) => left.length === right.length && left.every((byte, at) => byte === right[at]);
const isSameState = (left, right) => left.etag === right.etag && (!left.etag || left.context === right.context);
const holdsOnly = ({ values }, value) => values.length === 1 && isSameBytes(values[0].body, value.body) && values[0].type === value.type;
/** The `ttl` with which a write keeps the expiry of `value`. That of a `kv` key can change without its ETag, so the node looks it up. */
const keptTtl = (target, value) => (target.type === "kv" && target.url ? KEEP_TTL : remainingTtl(value.ownExpiresMs));

/** True if a proxy that merges slashes and resolves `..` would leave the endpoint's path. nginx does so in any spelling. */
function climbsOutOfPath(name) {
  let depth = 0;
  return name.split("/").some((segment) => (depth += segment === ".." ? -1 : Number(segment !== "" && segment !== ".")) < 0);
}

/** Like `request`, but note the node's time, and have the node refuse a key that a proxy has rewritten. `copies` is added to the query. */
async function requestData(path, { copies, ...options } = {}) {
  if (climbsOutOfPath(path.split("?")[0].split("/").pop().replaceAll("%2F", "/"))) {
    throw new HttpError(400, { detail: "This name is not sent in a URL, because a proxy could follow its “..” to another application. Use kvgossip export and kvgossip batch." });
  }
  const fragile = path.split("?")[0].replaceAll("%2F", "/").match(/\/(?=\/|\.\.?(?:\/|$))/g);
  const startMs = performance.now();
  const headers = { ...options.headers, ...(fragile && { "Kv-Fragile-Segments": fragile.length }) };
  const url = copies ? `${path}${path.includes("?") ? "&" : "?"}${copies}` : path;
  const response = await request(url, { ...(copies && { timeoutMs: COPIES_TIMEOUT_MS }), ...options, headers });
  // `Date` has whole seconds, so the browser's clock is more precise as long as the two agree.
  const aheadMs = Date.now() - Date.parse(response.headers.get("Date"));
  clockOffsetMs = aheadMs < 0 || aheadMs > 1000 + performance.now() - startMs ? -aheadMs : 0;
  return response;
}

const requestDataJson = async (path, options) => (await requestData(path, options)).json();

/** Return one result for each operation. Throws `HttpError` if one fails for another reason than a missing value. */
async function runBatch(operations, copies, timeoutMs) {
  const body = operations.map((operation) => `${JSON.stringify(operation)}\n`).join("");
  const response = await requestData("/v1/batch", { method: "POST", isRead: operations.every(({ op }) => op === "get"), copies, body, ...(timeoutMs && { timeoutMs }) });
  const lines = (await response.text()).trim().split("\n").slice(0, operations.length).map((line) => JSON.parse(line));
  const failures = lines.filter((line) => line.status >= 400 && line.status !== 404);
  const failed = failures.find((line) => !line.problem?.stored) ?? failures[0];
  if (failed) throw new HttpError(failed.status, failed.problem || {});
  return lines;
}

/** Build a value from its bytes and the API's metadata. A field's `expiresMs` may be its map's, unlike its `ownExpiresMs`. */
function storedValue(body, { type, dot, stamp, expires_ms: expiresMs = 0, expiries } = {}) {
  let text = null;
  try { text = UTF8_DECODER.decode(body); } catch { /* the value is binary */ }
  return { body, text, type, dot, expiresMs, ownExpiresMs: expiries?.element_ms ?? expiresMs, writtenMs: Number(String(stamp || "").split(".")[0]) };
}

/** Read the states of `kv` keys or fields. Unlike a GET, a batch reports the stored content type and a field's own TTL. */
async function readStates(targets) {
  if (!targets.length) return [];
  try {
    const lines = await runBatch(targets.map((target) => ({ op: "get", ...target.address })));
    return lines.map((line) => (line.status === 404 ? NO_VALUE : { etag: line.etag, values: [storedValue(bytesOf(line.value_base64), line)] }));
  } catch (error) {
    if (![403, 405].includes(error.status) || !targets[0].url) throw error;
    return Promise.all(targets.map(readWithGet)); // a read-only proxy refuses every POST
  }
}

async function readWithGet({ url }) {
  try {
    const response = await requestData(url, { headers: { Accept: "*/*", "Cache-Control": "no-cache" } });
    const [etag, type, dot, stamp, expires] = ["ETag", "Content-Type", "Kv-Dot", "Kv-Stamp", "Kv-Expires"].map((name) => response.headers.get(name));
    return { etag, values: [storedValue(new Uint8Array(await response.arrayBuffer()), { type, dot, stamp, expires_ms: Number(expires) })] };
  } catch (error) {
    if (error.status === 404) return NO_VALUE;
    throw error;
  }
}

const withParameter = (url, name, text) => (text ? `${url}${url.includes("?") ? "&" : "?"}${name}=${encodeURIComponent(text)}` : url);

/** A value with `isTouch` has the stored bytes, so only its TTL is sent. */
function writeIfUnchanged(url, { etag, context, isForced }, value, copies) {
  const needsValue = value?.isTouch || value?.ttl === KEEP_TTL;
  const condition = isForced ? needsValue && { "If-Match": "*" } : etag ? { "If-Match": etag } : { "If-None-Match": "*" };
  const headers = { ...condition, ...(context && { "Kv-Context": context }) };
  if (!value) return requestData(url, { method: "DELETE", headers, copies });
  if (value.isTouch) return requestData(withParameter(url, "ttl", value.ttl || "never"), { method: "POST", headers, copies });
  return requestData(withParameter(url, "ttl", value.ttl), { method: "PUT", body: value.body, headers: { ...headers, "Content-Type": value.type }, copies });
}

/** Read a target, after this node has fetched it from the nodes that `copies` asks for. */
async function readLatest(target, copies) {
  const { url, address } = target;
  try {
    if (copies) await (url ? requestData(url, { headers: { "If-None-Match": "*" }, copies }) : runBatch([{ op: "get", ...address }], copies));
  } catch (error) {
    if (![304, 404].includes(error.status)) throw error;
  }
  return target.read();
}

/** The methods of `kv` keys and fields. Their `address` names them in a batch. */
const SINGLE_VALUE = {
  async read() { return (await readStates([this]))[0]; },
  write(state, value, copies) { return writeIfUnchanged(this.url, state, value, copies); },
  increment(amount, headers, copies) { return requestData(withParameter(this.url, "add", amount), { method: "POST", headers, copies }); },
};

/** Browsers normalize `.` in a path, and `..` may climb out of it, so such keys are written in batches, which have no preconditions. */
const DOT_SEGMENT = {
  url: null,
  increment: null,
  write(state, value, copies) {
    const operation = !value ? { op: "delete" } : value.isTouch ? { op: "touch", ttl: secondsOf(value.ttl || "never") }
      : { op: "put", value_base64: base64Of(value.body), type: value.type, ...(value.ttl && { ttl: secondsOf(value.ttl) }) };
    return runBatch([{ ...operation, ...this.address }], copies);
  },
};

/** Convert a TTL to the number that a batch needs. Invalid text is returned unchanged, for the node to reject. */
function secondsOf(ttl) {
  const parts = [...ttl.matchAll(/(\d+(?:\.\d+)?)(ms|[smhd]|$)/gy)];
  if (parts.map(([part]) => part).join("") !== ttl) return ttl;
  return Number(parts.reduce((sum, [, count, unit]) => sum + count * TTL_UNITS_S[unit || "s"], 0).toFixed(3));
}

const keyTarget = (name) => ({
  ...SINGLE_VALUE, type: "kv", noun: "key", name, key: name, address: { key: name },
  url: `/v1/kv/${encodeURIComponent(name)}`,
  ...((name === "." || climbsOutOfPath(name)) && DOT_SEGMENT),
});

const fieldTarget = (map, field) => ({
  ...SINGLE_VALUE, type: "field", noun: "field", name: field, key: map, address: { kind: "map", key: map, field },
  url: `/v1/map/${encodeURIComponent(map)}?field=${encodeURIComponent(field)}`,
});

const mvTarget = (name) => ({
  type: "mv", noun: "key", name, key: name, url: `/v1/mv/${encodeURIComponent(name)}`,
  async read() {
    try {
      const response = await requestData(this.url, { headers: { Accept: "application/json", "Cache-Control": "no-cache" } });
      const values = (await response.json()).map((sibling) => storedValue(bytesOf(sibling.value), sibling));
      // A compressing proxy weakens or removes the ETag. The context alone also protects unseen values, as siblings.
      return { values, etag: response.headers.get("ETag")?.match(/"[^"]*"/)[0].replace(/-(gzip|br|zstd)"/, '"') ?? "*", context: response.headers.get("Kv-Context") };
    } catch (error) {
      if (error.status !== 404) throw error;
      return { ...NO_VALUE, context: error.headers.get("Kv-Context") };
    }
  },
  write(state, value, copies) { return writeIfUnchanged(this.url, state, value, copies); },
});
