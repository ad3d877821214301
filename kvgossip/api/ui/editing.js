"use strict";
// The value editor. Its writes are conditional, so they never overwrite a value that the user has not seen.

/** Explain why a text area would corrupt this value, or return an empty string if it is safe to edit. */
function uneditableReason(value) {
  if (value.text == null) return "Binary values cannot be edited in the browser.";
  if (value.text.includes("\0")) return "Text with NUL characters cannot be edited in the browser.";
  const withoutCrlf = value.text.replaceAll("\r\n", "");
  const isMixed = withoutCrlf.includes("\r") || (value.text.includes("\r\n") && withoutCrlf.includes("\n"));
  return isMixed ? "The browser would change the line endings of this text." : "";
}

/** Create a TTL input. If the user leaves it unchanged, the value keeps its expiry time. */
function expiryField(expiresMs) {
  const remainingTtl = () => (expiresMs ? `${Math.max(1, Math.ceil((expiresMs - Date.now()) / 1e3))}s` : "");
  const field = el("input", { value: remainingTtl(), placeholder: "none", id: "ttl" });
  const initialText = field.value;
  return {
    row: el("div", { class: "row" }, el("label", { for: "ttl" }, "TTL"), field, el("span", { class: "soft" }, "for example 90s, 15m or 7d")),
    read: () => (field.value === initialText ? remainingTtl() : field.value.trim()),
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

/** Show the editor for `value`, which is null for a new key. The input is preserved if the write fails. */
function editValue(pane, target, value, onChange) {
  beginRender(pane);
  const usesCrlf = value?.text.includes("\r\n");
  const area = el("textarea", { "aria-label": "Value", spellcheck: "false" });
  area.value = value ? value.text : "";
  const expiry = expiryField(value?.expiresMs);
  const note = el("div", { role: "alert" });
  const showError = (error) => fill(note, el("p", { class: "notice bad" }, error.message));
  const back = () => showValue(pane, target, onChange).catch(showError);
  let lastRead = value;

  const save = async (event) => {
    event?.preventDefault();
    const text = usesCrlf ? area.value.replaceAll("\n", "\r\n") : area.value;
    try {
      await writeValue(target, text, { etag: lastRead?.etag, type: value?.type, ttl: expiry.read() });
    } catch (error) {
      if (error instanceof HttpError && error.status !== 412) return showError(error);
      try {
        if (!(await wasStored(text, error))) return null;
      } catch {
        return showError(new Error(`${error.message} The write may or may not have succeeded. Your text is still here, so you can save it again.`));
      }
    }
    onChange();
    return back();
  };

  /** Return true if the write succeeded although its response was lost. Otherwise show the error or the conflicting value, and let
   *  the user decide. */
  async function wasStored(text, error) {
    const wasNew = !lastRead;
    lastRead = await readValue(target);
    if (lastRead?.text === text) return true;
    if (error.status !== 412) { showError(new Error(`${error.message} Nothing was written. Try saving again.`)); return false; }
    const currentValue = lastRead ? showBody(lastRead, "Current value") : el("p", {}, "It has been deleted.");
    fill(note,
      el("p", { class: "notice bad" }, `${wasNew ? "This key already exists" : "The value has changed since you opened it"}, so nothing was written.`), currentValue,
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

/** Create a button that asks for confirmation. With `requiredText`, the user must type that text to confirm. */
function confirmButton(label, question, confirmLabel, action, permission, key = "", requiredText = "") {
  const container = el("span", { class: "row" });
  const close = () => fill(container, requirePermission(permission, key, open));
  const open = el("button", { type: "button", class: "bad", onclick: () => {
    const note = el("span", { class: "bad", role: "alert" });
    const input = requiredText && el("input", { "aria-label": `Type ${requiredText} to confirm`, placeholder: requiredText, oninput: () => { confirm.disabled = input.value !== requiredText; } });
    const confirm = el("button", { type: "button", class: "bad", disabled: !!requiredText, onclick: async () => {
      confirm.disabled = true;
      try { await action(); close(); } catch (error) { setText(note, error.message); confirm.disabled = false; }
    } }, confirmLabel);
    const cancel = el("button", { type: "button", onclick: () => { close(); open.focus(); } }, "Cancel");
    fill(container, el("span", {}, question), input, confirm, cancel, note);
    (input || cancel).focus();
  } }, label);
  close();
  return container;
}
