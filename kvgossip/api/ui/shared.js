"use strict";
// What both pages need: elements, requests to nodes, and how numbers and times are written.

const $ = (id) => document.getElementById(id);
/** What stands before the paths of the API, for a node behind a proxy that adds a prefix. */
const ROOT = location.pathname.replace(/\/ui(\/lab)?\/?$/, "");
const HAS_ACCOUNTS = document.documentElement.dataset.accounts === "1";
const PATIENCE_MS = 4000;
const BODY_MS = 120_000;
/** On a slower link than this, a large value is given up. */
const SLOW_BYTES_PER_MS = 20;

/** An element with attributes and listeners (`onclick`). Text is only ever text: no value, however it was
 *  stored, is read as HTML. */
function el(name, attributes = {}, ...children) {
  const made = document.createElement(name);
  for (const [key, value] of Object.entries(attributes)) {
    if (key.startsWith("on")) made.addEventListener(key.slice(2), value);
    else if (value === true) made.setAttribute(key, "");
    else if (value !== false && value != null) made.setAttribute(key, value);
  }
  return fill(made, ...children);
}

/** Put children in the place of what an element has. Lists may be nested; null, false and "" are left out. */
function fill(element, ...children) {
  element.replaceChildren(...children.flat(Infinity).filter((child) => child != null && child !== false && child !== ""));
  return element;
}

/** Change text only where it differs, so that a selection and the place of a reader stay. */
function setText(element, text) {
  if (element.textContent !== text) element.textContent = text;
}

// -- requests

/** The node has answered, and said no. */
class Refusal extends Error {
  constructor(status, problem, headers = new Headers()) {
    let words = problem.detail || problem.title || `The node responded with status ${status}.`;
    if (/missing-right/.test(problem.type)) words = `Your account lacks the permission “${words}”.`;
    const waitS = Number(headers.get("Retry-After"));
    if (waitS) words += ` Try again in ${waitS} seconds.`;
    super(words);
    this.status = status;
    this.headers = headers;
  }
}

/** Ask a node. Throws a `Refusal`, or another error if no answer came in time. A 401 opens the sign-in form,
 *  and the request is sent again. `node` is where its API begins. */
async function ask(path, { node = ROOT, method = "GET", body, headers = {}, patienceMs = PATIENCE_MS } = {}) {
  for (;;) {
    const account = sessionStorage.getItem("account");
    const answer = await send(node + path, {
      method, body, headers: account ? { ...headers, Authorization: account } : headers,
    }, patienceMs + (body ? body.length / SLOW_BYTES_PER_MS : 0));
    if (node === ROOT) dispatchEvent(new Event("answered"));
    if (answer.ok || answer.status === 300) return answer;
    const text = await answer.text();
    let problem = {};
    try { problem = JSON.parse(text); } catch { /* a proxy has answered */ }
    if (answer.status !== 401) throw new Refusal(answer.status, problem, answer.headers);
    await signIn(account, problem.detail || "");
  }
}

const askJson = async (path, options) => (await ask(path, options)).json();

/** Send a request, and wait for the head of its answer. The body may take longer. */
async function send(url, options, patienceMs) {
  const controller = new AbortController();
  const timer = setTimeout(() => controller.abort(), patienceMs);
  setTimeout(() => controller.abort(), BODY_MS);
  try {
    return await fetch(url, { ...options, credentials: HAS_ACCOUNTS ? "omit" : "same-origin", signal: controller.signal });
  } catch {
    throw new Error(controller.signal.aborted ? `The node did not answer within ${Math.round(patienceMs / 1e3)} s.` : "The node does not answer.");
  } finally {
    clearTimeout(timer);
  }
}

/** Say that an element shows something new from now on. What comes back tells whether that still holds: a slow
 *  answer must not take the place of what its reader has begun since. */
function claim(element) {
  const turn = (element.turn || 0) + 1;
  element.turn = turn;
  return () => element.turn === turn;
}

// -- what is read again and again

let stops = [];

/** Call `act` every so often until the screen is left, but not while nobody looks. `onError` gets what it
 *  throws. There is never more than one call at a time. */
function every(periodMs, act, onError) {
  let timer = 0;
  let isOver = false;
  let isRunning = false;
  const run = async () => {
    clearTimeout(timer);
    if (isOver || isRunning || document.hidden) return;
    isRunning = true;
    try { await act(); } catch (error) { if (!isOver) onError(error); }
    isRunning = false;
    if (!isOver) timer = setTimeout(run, periodMs);
  };
  document.addEventListener("visibilitychange", run);
  stops.push(() => {
    isOver = true;
    clearTimeout(timer);
    document.removeEventListener("visibilitychange", run);
  });
  run();
}

// -- words

const number = (count) => count.toLocaleString("en");
const clockTime = (ms = Date.now()) => new Date(ms).toLocaleTimeString("en-GB", { timeStyle: "long" });
const fullTime = (ms) => new Date(ms).toLocaleString("en-GB", { dateStyle: "medium", timeStyle: "long" });
const plural = (count, one, many = `${one}s`) => `${number(count)} ${count === 1 ? one : many}`;

/** The local time with its UTC offset, in the form that `kvgossip revert --to` accepts. */
function rfc3339Time(ms) {
  const offsetMs = -60_000 * new Date(ms).getTimezoneOffset();
  const offset = offsetMs ? (offsetMs < 0 ? "-" : "+") + new Date(Math.abs(offsetMs)).toISOString().slice(11, 16) : "Z";
  return new Date(ms + offsetMs).toISOString().slice(0, -5) + offset;
}

function bytes(count) {
  if (count == null) return "–";
  for (const [unit, size] of [["GB", 1e9], ["MB", 1e6], ["kB", 1e3]]) {
    if (count >= size) return `${(count / size).toFixed(count < 10 * size ? 1 : 0)} ${unit}`;
  }
  return `${count} B`;
}

function duration(ms) {
  if (ms == null) return "–";
  if (ms < 1e3) return `${Math.round(ms)} ms`;
  if (ms < 12e4) return `${Math.round(ms / 1e3)} s`;
  if (ms < 72e5) return `${Math.round(ms / 6e4)} min`;
  if (ms < 1728e5) return `${Math.round(ms / 36e5)} h`;
  return `${Math.round(ms / 864e5)} days`;
}

const INVISIBLE = /[\u0000-\u001f\u007f-\u009f\u200b-\u200f\u2028-\u202e\u2060-\u206f\ufeff]/g;
const codeOf = (letter) => `\\u${letter.charCodeAt(0).toString(16).padStart(4, "0")}`;

/** A text in which every letter can be seen, and none changes the direction of the others. */
const plain = (text) => text.replace(INVISIBLE, (letter) => (letter < " " ? String.fromCharCode(0x2400 + letter.charCodeAt(0)) : codeOf(letter)));

/** The name of a key, a member or a node, set apart from the text around it, whatever letters it has. */
const named = (text) => el("bdi", {}, plain(text));

/** A command to copy. Browsers let a page write to the clipboard only over TLS and on this machine. */
function command(text) {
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

/** A command for this very node: its name, and the words behind it as a shell takes them. */
function commandHere(name, ...words) {
  const dashes = words.some((word) => word.startsWith("-")) ? "-- " : "";
  return command(`kvgossip ${name} --url ${quoted(location.origin + ROOT)} ${dashes}${words.map(quoted).join(" ")}`.trim());
}

function quoted(word) {
  if (/^[\w./:@%+=,-]+$/.test(word)) return word;
  if (word.search(INVISIBLE) < 0) return `'${word.replaceAll("'", "'\\''")}'`;
  return `$'${word.replace(/[\\']/g, "\\$&").replace(INVISIBLE, codeOf)}'`;
}
