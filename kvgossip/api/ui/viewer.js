"use strict";
// Displays the body of a value as text, formatted JSON or a hex dump.

const SHOWN_BYTES = 64 << 10;
const HEX_BYTES = 1024;
/** A value of one line and at most this many characters is set in large type. */
const SHORT_CHARS = 32;
/** Deeper JSON is not formatted: its indentation would grow with the square of its length. */
const JSON_DEPTH_MAX = 32;
const JSON_TOKEN = /"[^"\\]*(?:\\.[^"\\]*)*"|[{[]\s*[}\]]|[{}[\],:]|[^\s{}[\],:"]+/g;

const hexOf = (body) => Array.from(body, (byte) => byte.toString(16).padStart(2, "0")).join(" ");

/** An object or array with one member per line; null for any other text. Only white space changes. The tokens
 *  are copied, since parsing would round large integers, reorder members and drop repeated names. */
function formatJson(text) {
  if (!/^\s*[[{]/.test(text || "")) return null;
  try { JSON.parse(text); } catch { return null; }
  let depth = 0;
  let formatted = "";
  const line = () => `\n${"  ".repeat(depth)}`;
  for (const [token] of text.matchAll(JSON_TOKEN)) {
    if (token === "{" || token === "[") { depth += 1; formatted += token + line(); }
    else if (token === "}" || token === "]") { depth -= 1; formatted += line() + token; }
    else formatted += token === "," ? `,${line()}` : token === ":" ? ": " : token;
    if (depth > JSON_DEPTH_MAX) return null;
  }
  return formatted;
}

/** Formatted JSON as text nodes, with names, strings and literals in spans of their own. */
function highlighted(formatted) {
  const parts = document.createDocumentFragment();
  let at = 0;
  for (const { 0: token, index } of formatted.matchAll(JSON_TOKEN)) {
    if (/^[{}[\],:]/.test(token)) continue;
    const tokenType = token[0] !== '"' ? "literal" : formatted[index + token.length] === ":" ? "name" : "string";
    parts.append(formatted.slice(at, index), el("span", { class: `json-${tokenType}` }, token));
    at = index + token.length;
  }
  parts.append(formatted.slice(at));
  return parts;
}

/** Render the body of a value under a `title`. A long body is truncated until the user expands it. */
function showBody(value, title = "Value") {
  const formatted = formatJson(value.text);
  const isShort = value.text != null && value.text.length <= SHORT_CHARS && !formatted && !value.text.includes("\n");
  const box = el("pre", { tabindex: 0, "aria-label": title, class: isShort && "short" });
  const more = el("button", { type: "button", onclick: () => { isExpanded = true; draw(); } }, `Show all ${formatBytes(value.body.length)}`);
  const views = formatted ? ["Formatted", "Raw"].map((label, index) => el("button", { type: "button", class: "small", onclick: () => { isRaw = index > 0; draw(); } }, label)) : [];
  let isRaw = !formatted;
  let isExpanded = false;

  function draw() {
    const text = isRaw ? value.text : formatted;
    const isTruncated = !isExpanded && (text == null ? value.body.length > HEX_BYTES : text.length > SHOWN_BYTES);
    if (isTruncated) fill(box, text?.slice(0, SHOWN_BYTES) ?? hexOf(value.body.subarray(0, HEX_BYTES)), "…");
    else fill(box, !isRaw && text.length <= SHOWN_BYTES ? highlighted(text) : text ?? hexOf(value.body));
    more.hidden = !isTruncated;
    views.forEach((view, index) => view.setAttribute("aria-pressed", isRaw === index > 0));
  }

  const copy = async () => {
    try {
      await navigator.clipboard.writeText(value.text);
      setText(copyButton, "Copied");
    } catch { // browsers allow it only over TLS and on this host
      [isRaw, isExpanded] = [true, true];
      draw();
      getSelection().selectAllChildren(box);
      setText(copyButton, "Press Ctrl+C");
    }
  };
  const copyButton = value.text != null && el("button", { type: "button", class: "small", onclick: copy }, "Copy");
  draw();
  return [el("div", { class: "caption" }, el("h2", {}, value.text == null ? `${title} (binary, in hex)` : title), views, copyButton), box, more];
}

/** Download a value through a blob URL, because a plain link could not carry the user's credentials. */
function saveFile(value, name) {
  const url = URL.createObjectURL(new Blob([value.body], { type: "application/octet-stream" }));
  el("a", { href: url, download: name.replace(/[^\w.-]+/g, "_") || "value" }).click();
  setTimeout(() => URL.revokeObjectURL(url), 60_000);
}
