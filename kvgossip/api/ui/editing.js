"use strict";
// Changing one value: a write never replaces what its reader has not seen.

/** Why a browser's text field would spoil a value; empty if it would not. */
function whyNotEdited(value) {
  if (value.text == null) return "Binary values cannot be edited in the browser.";
  if (value.text.includes("\0")) return "Text with NUL characters cannot be edited in the browser.";
  const withoutPairs = value.text.replaceAll("\r\n", "");
  const isMixed = withoutPairs.includes("\r") || (value.text.includes("\r\n") && withoutPairs.includes("\n"));
  return isMixed ? "The browser would change the line endings of this text." : "";
}

/** A field for the time until a value expires. Left alone, it keeps the moment. */
function expiryField(expiresMs) {
  const leftOf = () => (expiresMs ? `${Math.max(1, Math.ceil((expiresMs - Date.now()) / 1e3))}s` : "");
  const field = el("input", { value: leftOf(), placeholder: "none", id: "ttl" });
  const first = field.value;
  return {
    row: el("div", { class: "row" }, el("label", { for: "ttl" }, "TTL"), field, el("span", { class: "soft" }, "for example 90s, 15m or 7d")),
    read: () => (field.value === first ? leftOf() : field.value.trim()),
  };
}

/** The caption of a text area, with a button that indents its text if that is JSON. */
function editorCaption(title, area) {
  const note = el("span", { class: "soft", role: "status" });
  const format = () => {
    const formatted = formatJson(area.value);
    setText(note, formatted ? "" : "Not a valid JSON object or array");
    if (formatted) area.value = formatted;
  };
  return el("div", { class: "caption" }, el("h2", {}, title), note, el("button", { type: "button", class: "small", onclick: format }, "Format JSON"));
}

/** A form for a value; `value` is null for a new one. What was typed stays if the write is refused. */
function editValue(pane, target, value, onChange) {
  claim(pane);
  const hasPairs = value?.text.includes("\r\n");
  const area = el("textarea", { "aria-label": "Value", spellcheck: "false" });
  area.value = value ? value.text : "";
  const expiry = expiryField(value?.expiresMs);
  const note = el("div", { role: "alert" });
  const say = (error) => fill(note, el("p", { class: "notice bad" }, error.message));
  const back = () => showValue(pane, target, onChange).catch(say);
  let seen = value;

  const save = async (event) => {
    event?.preventDefault();
    const text = hasPairs ? area.value.replaceAll("\n", "\r\n") : area.value;
    try {
      await writeValue(target, text, { etag: seen?.etag, type: value?.type, ttl: expiry.read() });
    } catch (error) {
      if (error instanceof Refusal && error.status !== 412) return say(error);
      try {
        if (!(await isThere(text, error))) return null;
      } catch {
        return say(new Error(`${error.message} The write may or may not have succeeded. Your text is still here, so you can save it again.`));
      }
    }
    onChange();
    return back();
  };

  /** True if the node holds what was typed, although its answer did not come. Else show what is there, and let
   *  the reader decide. */
  async function isThere(text, error) {
    const wasNew = !seen;
    seen = await readValue(target);
    if (seen?.text === text) return true;
    if (error.status !== 412) { say(new Error(`${error.message} Nothing was written. Try saving again.`)); return false; }
    const theirs = seen ? showBody(seen, "Current value") : el("p", {}, "It has been deleted.");
    fill(note,
      el("p", { class: "notice bad" }, `${wasNew ? "This key already exists" : "The value has changed since you opened it"}, so nothing was written.`), theirs,
      el("div", { class: "row" },
        el("button", { type: "button", onclick: save }, "Overwrite"),
        el("button", { type: "button", onclick: back }, "Discard my changes")));
    return false;
  }

  const buttons = el("div", { class: "row" }, el("button", { class: "main" }, "Save"), el("button", { type: "button", onclick: back }, "Cancel"));
  fill(pane, el("form", { onsubmit: save, onkeydown: (event) => event.key === "Escape" && back() },
    detailCard({ type: target.type, name: target.name, key: target.key, body: [editorCaption("Value", area), area, expiry.row, note, buttons] })));
  area.focus();
}

/** A button that asks before it acts. With `typed`, the reader has to type that first. */
function asking(label, question, yes, act, right, key = "", typed = "") {
  const place = el("span", { class: "row" });
  const close = () => fill(place, guarded(right, key, open));
  const open = el("button", { type: "button", class: "bad", onclick: () => {
    const note = el("span", { class: "bad", role: "alert" });
    const word = typed && el("input", { "aria-label": `Type ${typed} to confirm`, placeholder: typed, oninput: () => { sure.disabled = word.value !== typed; } });
    const sure = el("button", { type: "button", class: "bad", disabled: !!typed, onclick: async () => {
      sure.disabled = true;
      try { await act(); close(); } catch (error) { setText(note, error.message); sure.disabled = false; }
    } }, yes);
    const stop = el("button", { type: "button", onclick: () => { close(); open.focus(); } }, "Cancel");
    fill(place, el("span", {}, question), word, sure, stop, note);
    (word || stop).focus();
  } }, label);
  close();
  return place;
}
