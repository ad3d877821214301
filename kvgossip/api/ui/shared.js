"use strict";
// Helpers shared by the web UI and the lab: DOM construction, HTTP requests, polling and formatting.

const $ = (id) => document.getElementById(id);
/** The URL prefix of the API. It is empty unless a proxy serves the node under a path. */
const ROOT = location.pathname.replace(/\/ui(\/lab)?\/?$/, "");
const HAS_ACCOUNTS = document.documentElement.dataset.accounts === "1";
const REQUEST_TIMEOUT_MS = 4000;
const BODY_TIMEOUT_MS = 120_000;
/** The slowest supported upload rate. The timeout of a request grows with its body at this rate. */
const SLOW_BYTES_PER_MS = 20;

/** Create an element with attributes and event listeners (`onclick`). Strings become text nodes, so a stored value is never
 *  parsed as HTML. */
function el(name, attributes = {}, ...children) {
  const element = document.createElement(name);
  for (const [key, value] of Object.entries(attributes)) {
    if (key.startsWith("on")) element.addEventListener(key.slice(2), value);
    else if (value === true) element.setAttribute(key, "");
    else if (value !== false && value != null) element.setAttribute(key, value);
  }
  return fill(element, ...children);
}

/** Replace an element's children. Arrays may be nested, and null, false and "" are skipped. */
function fill(element, ...children) {
  element.replaceChildren(...children.flat(Infinity).filter((child) => child != null && child !== false && child !== ""));
  return element;
}

/** Set the text only if it differs, which preserves the user's selection and reading position. */
function setText(element, text) {
  if (element.textContent !== text) element.textContent = text;
}

// -- requests

/** An error response from the node, as opposed to a network failure. */
class HttpError extends Error {
  constructor(status, problem, headers = new Headers()) {
    let parts = problem.detail || problem.title || `The node responded with status ${status}.`;
    if (/missing-right/.test(problem.type)) parts = `Your account lacks the permission “${parts}”.`;
    const waitS = Number(headers.get("Retry-After"));
    if (waitS) parts += ` Try again in ${waitS} seconds.`;
    super(parts);
    this.status = status;
    this.lacksPermission = /missing-right/.test(problem.type);
    this.headers = headers;
    this.problem = problem;
  }
}

/** Send a request to the API at the base URL `node`. Throws `HttpError` for an error response, and `Error` if no response
 *  arrives in time. A 401 opens the sign-in form, after which the request is retried. A write is retried only for the same account. */
async function request(path, { node = ROOT, method = "GET", isRead = method === "GET", body, headers = {}, timeoutMs = REQUEST_TIMEOUT_MS } = {}) {
  const author = accountName;
  for (;;) {
    const account = sessionStorage.getItem("account");
    const response = await send(node + path, {
      method, body, headers: account ? { ...headers, Authorization: account } : headers,
    }, timeoutMs + (body ? body.length / SLOW_BYTES_PER_MS : 0));
    if (node === ROOT) dispatchEvent(new Event("answered"));
    if (response.ok || response.status === 300) return response;
    const text = await response.text();
    let problem = {};
    try { problem = JSON.parse(text); } catch { /* a proxy's error page is not JSON */ }
    if (response.status !== 401) throw new HttpError(response.status, problem, response.headers);
    await signIn(account, problem.detail || "");
    if (!isRead) checkSameAccount(author);
  }
}

const requestJson = async (path, options) => (await request(path, options)).json();

/** Send a request. The timeout applies to the response headers, and the body may take longer. The browser's cache
 *  would keep the response on disk after the user has signed out. */
async function send(url, options, timeoutMs) {
  const controller = new AbortController();
  const timer = setTimeout(() => controller.abort(), timeoutMs);
  setTimeout(() => controller.abort(), BODY_TIMEOUT_MS);
  try {
    return await fetch(url, { ...options, cache: "no-store", credentials: HAS_ACCOUNTS ? "omit" : "same-origin", signal: controller.signal });
  } catch {
    throw new Error(controller.signal.aborted ? `The node did not answer within ${Math.round(timeoutMs / 1e3)} s.` : "The node does not answer.");
  } finally {
    clearTimeout(timer);
  }
}

/** Start a new render of an element, and return a function that tells whether it is still the latest one. This keeps a slow
 *  response from overwriting what the user has opened since. */
function beginRender(element) {
  const renderId = (element.renderId || 0) + 1;
  element.renderId = renderId;
  return () => element.renderId === renderId;
}

// -- polling

let stopCallbacks = [];

/** Call `action` periodically until the user leaves the screen, and pause while the tab is hidden. Calls never overlap, and
 *  their exceptions go to `onError`. */
function pollEvery(periodMs, action, onError) {
  let timer = 0;
  let isStopped = false;
  let isRunning = false;
  const run = async () => {
    clearTimeout(timer);
    if (isStopped || isRunning || document.hidden) return;
    isRunning = true;
    try { await action(); } catch (error) { if (!isStopped) onError(error); }
    isRunning = false;
    if (!isStopped) timer = setTimeout(run, periodMs);
  };
  document.addEventListener("visibilitychange", run);
  stopCallbacks.push(() => {
    isStopped = true;
    clearTimeout(timer);
    document.removeEventListener("visibilitychange", run);
  });
  run();
}

// -- formatting

const formatNumber = (count) => count.toLocaleString("en");
const clockTime = (ms = Date.now()) => new Date(ms).toLocaleTimeString("en-GB", { timeStyle: "long" });
const fullTime = (ms) => new Date(ms).toLocaleString("en-GB", { dateStyle: "medium", timeStyle: "long" });
const plural = (count, singular, pluralForm = `${singular}s`) => `${formatNumber(count)} ${count === 1 ? singular : pluralForm}`;

/** The local time with its UTC offset, in the form that `kvgossip revert --to` accepts. */
function rfc3339Time(ms) {
  const offsetMs = -60_000 * new Date(ms).getTimezoneOffset();
  const offset = offsetMs ? (offsetMs < 0 ? "-" : "+") + new Date(Math.abs(offsetMs)).toISOString().slice(11, 16) : "Z";
  return new Date(ms + offsetMs).toISOString().slice(0, -5) + offset;
}

function formatBytes(count) {
  if (count == null) return "–";
  for (const [unit, size] of [["GB", 1e9], ["MB", 1e6], ["kB", 1e3]]) {
    if (count >= size) return `${(count / size).toFixed(count < 10 * size ? 1 : 0)} ${unit}`;
  }
  return `${count} B`;
}

function formatDuration(ms) {
  if (ms == null) return "–";
  if (ms < 1e3) return `${Math.round(ms)} ms`;
  if (ms < 12e4) return `${Math.round(ms / 1e3)} s`;
  if (ms < 72e5) return `${Math.round(ms / 6e4)} min`;
  if (ms < 1728e5) return `${Math.round(ms / 36e5)} h`;
  return `${Math.round(ms / 864e5)} days`;
}

const INVISIBLE = /[\u0000-\u001f\u007f-\u009f\u200b-\u200f\u2028-\u202e\u2060-\u206f\ufeff]/g;
const unicodeEscape = (character) => `\\u${character.charCodeAt(0).toString(16).padStart(4, "0")}`;

/** Replace control, zero-width and bidirectional formatting characters with visible escapes. */
const escapeInvisible = (text) => text.replace(INVISIBLE, (character) => (character < " " ? String.fromCharCode(0x2400 + character.charCodeAt(0)) : unicodeEscape(character)));

/** Render the name of a key, member or node so that its writing direction cannot affect the surrounding text. */
const nameElement = (text) => el("bdi", {}, escapeInvisible(text));

/** Render a command with a Copy button. Browsers allow clipboard access only over TLS or on localhost. */
function commandBox(text) {
  const code = el("code", {}, text);
  const copy = async () => {
    try {
      await navigator.clipboard.writeText(text);
      setText(button, "Copied");
    } catch {
      getSelection().selectAllChildren(code);
      setText(button, "Press Ctrl+C");
    }
  };
  const button = el("button", { type: "button", onclick: copy }, "Copy");
  return el("div", { class: "command" }, code, button);
}

/** Render a `kvgossip` command that addresses this node, with shell-quoted arguments. */
function nodeCommandBox(name, ...parts) {
  const dashes = parts.some((word) => word.startsWith("-")) ? "-- " : "";
  return commandBox(`kvgossip ${name} --url ${shellQuote(location.origin + ROOT)} ${dashes}${parts.map(shellQuote).join(" ")}`.trim());
}

function shellQuote(word) {
  if (/^[\w./:@%+=,-]+$/.test(word)) return word;
  if (word.search(INVISIBLE) < 0) return `'${word.replaceAll("'", "'\\''")}'`;
  return `$'${word.replace(/[\\']/g, "\\$&").replace(INVISIBLE, unicodeEscape)}'`;
}
