"use strict";
// Makes every button that writes act once per gesture.
//
// A gesture is a click or a key press together with its repetitions: the rest of a double click, a held Enter, or the same key
// again within `REPEAT_MS`. Any other click, key or edit starts a new gesture. Gestures are tracked for the whole window, because
// the first click may put another control under the pointer or the focus. A repetition never writes, and after a write it does
// not reach any control. The exception is a control that counts its clicks, for which only a held key is a repetition.
//
// Source: W3C, "UI Events" (the click count in `detail`, and `repeat`).

/* exported writeAction, countedAction */

/** The usual double-click time. For the mouse, the browser applies the user's own setting. */
const REPEAT_MS = 500;

let gesture = {};
let editCount = 0;
/** The latest unfinished action of each button. */
const runningActions = new WeakMap();

/** Wrap `action(event)` as the `onclick` or `onsubmit` handler of a control that writes. The action reports its own errors.
 *  A control that opens an editor needs it too, or a repeated Enter would type a line break into the value.
 *
 *  Until the action ends, its button is shown as busy, and acts again only if the user has edited a field. Calls may then overlap,
 *  so an action must read its fields before it first awaits, and must not clear what was typed later. */
function writeAction(action) {
  return async (event) => {
    event.preventDefault();
    const button = event.submitter ?? event.currentTarget;
    if (gesture.isRepeated) return;
    gesture.hasWritten = true;
    if (runningActions.get(button)?.editCount === editCount) return;
    const run = { editCount };
    runningActions.set(button, run);
    button.setAttribute("aria-busy", "true");
    try {
      await action(event);
    } finally {
      if (runningActions.get(button) === run) {
        runningActions.delete(button);
        button.removeAttribute("aria-busy");
      }
    }
  };
}

/** Wrap `action()` as the `onsubmit` handler of a form that acts on every click, however fast. */
function countedAction(action) {
  return (event) => {
    event.preventDefault();
    if (gesture.isRepeated) return;
    Object.assign(gesture, { hasWritten: true, countingForm: event.currentTarget });
    action();
  };
}

function repeatGesture(event) {
  if (!event.repeat && gesture.countingForm?.contains(event.target)) return;
  gesture.isRepeated = true;
  if (!gesture.hasWritten) return;
  event.preventDefault();
  event.stopImmediatePropagation();
}

const followsKey = (event) => event.timeStamp - gesture.keyAtMs < REPEAT_MS;

addEventListener("mousedown", (event) => {
  if (event.detail > 1) repeatGesture(event);
  else gesture = {};
}, true);

addEventListener("click", (event) => {
  // A click without a count comes from a key, a script or assistive technology.
  if (event.detail > 1) repeatGesture(event);
  else if (!event.isTrusted || !followsKey(event)) gesture = {};
  else if (gesture.isRepeated) repeatGesture(event);
}, true);

addEventListener("keydown", (event) => {
  const { key, repeat } = event;
  if (key === " " && repeat) return; // a held Space clicks only once, when it is released
  if ((key === "Enter" || key === " ") && (repeat || (key === gesture.key && followsKey(event)))) repeatGesture(event);
  else gesture = {};
  Object.assign(gesture, { key, keyAtMs: event.timeStamp });
}, true);

addEventListener("keyup", (event) => {
  if (event.key === gesture.key) gesture.keyAtMs = event.timeStamp;
}, true);

addEventListener("input", () => {
  editCount += 1;
  gesture = {};
}, true);
