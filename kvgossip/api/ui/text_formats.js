"use strict";
// Converts between stored values and the text of an editor, and locates errors in JSON.
/* exported uneditableReason, editorText, encodeLike, isJsonValue */

const BOM = "\ufeff";
const isAscii = (text) => !/\P{ASCII}/u.test(text);

/** Return the charset that a content type declares if it would encode `text` differently from UTF-8, or an empty string. */
function conflictingCharset(type, text) {
  const charset = /;\s*charset\s*=\s*"?([^\s";]+)/i.exec(type)?.[1] ?? "";
  return /^utf-?8/i.test(charset) || (isAscii(text) && !/^(utf|ucs)/i.test(charset)) ? "" : charset;
}

/** Explain why a text area would corrupt this value, or return an empty string if it is safe to edit. */
function uneditableReason({ text, type }) {
  if (text == null) return "A binary value cannot be edited as text.";
  if (text.includes("\0")) return "Text with NUL characters cannot be edited in the browser.";
  const charset = conflictingCharset(type, text);
  if (charset) return `Text in the charset ${charset} cannot be edited in the browser.`;
  const withoutCrlf = text.replaceAll("\r\n", "");
  const isMixed = withoutCrlf.includes("\r") || (text.includes("\r\n") && withoutCrlf.includes("\n"));
  return isMixed ? "The browser would change the line endings of this text." : "";
}

const editorText = (value) => (value?.text ?? "").replace(/^\ufeff/, "").replaceAll("\r\n", "\n");

/** Encode an editor's text with the content type, line endings and byte order mark of the value `original`, if there is one. */
function encodeLike(original, text) {
  // Without a charset, a browser would misread the first character outside ASCII.
  const needsCharset = original && /^text\/(?!.*charset)/i.test(original.type) && isAscii(original.text) && !isAscii(text);
  const type = original && !needsCharset ? original.type : `${original?.type ?? "text/plain"}; charset=utf-8`;
  const charset = conflictingCharset(type, text);
  if (charset) throw new Error(`This value has the charset ${charset}, in which the browser can write only ASCII. Remove the other characters, or use the command line.`);
  const lines = original?.text.includes("\r\n") ? text.replaceAll("\n", "\r\n") : text;
  return { type, body: new TextEncoder().encode((original?.text.startsWith(BOM) ? BOM : "") + lines) };
}

/** True if a value is declared as JSON, or is a JSON object or array. */
function isJsonValue(value) {
  const text = editorText(value);
  return /^[^;]*[/+]json\s*(;|$)/i.test(value.type) || (/^\s*[[{]/.test(text) && jsonErrorIndex(text) < 0);
}

/** Return the index of the first error in a JSON text, or -1. The messages of `JSON.parse` often lack a position. */
function jsonErrorIndex(text) {
  let at = 0;
  const take = (pattern) => {
    pattern.lastIndex = at;
    const isMatch = pattern.test(text);
    if (isMatch) at = pattern.lastIndex;
    return isMatch;
  };
  const token = (pattern) => take(/[ \t\r\n]*/y) && take(pattern);
  const restOfString = () => {
    while (take(/[ !#-[\]-\uffff]+|\\["\\/bfnrt]|\\u[\da-fA-F]{4}/y));
    return take(/"/y);
  };
  const [endOfObject, endOfArray, open] = [/\}/y, /\]/y, []];
  for (;;) {
    if (open.at(-1) === endOfObject && !(token(/"/y) && restOfString() && token(/:/y))) return at;
    if (token(/[[{]/y)) {
      const end = text[at - 1] === "{" ? endOfObject : endOfArray;
      if (!token(end)) { open.push(end); continue; }
    } else if (!(take(/"/y) ? restOfString() : take(/true|false|null|-?(0|[1-9]\d*)(\.\d+)?([eE][+-]?\d+)?/y))) return at;
    while (open.length && token(open.at(-1))) open.pop();
    if (!open.length) return token(/$/y) ? -1 : at;
    if (!token(/,/y)) return at;
  }
}
