"use strict";
// The guard for unsaved text. Forms register their fields, and whatever replaces a form calls `mayDiscard` first.
/* exported guarded, navigate, routeUnlessDeclined */

const savedTexts = new WeakMap();

/** Return `field`, whose content counts as unsaved whenever it differs from `savedText`. */
function guarded(field, savedText = field.value) {
  savedTexts.set(field, savedText);
  return field;
}

const isUnsaved = (field) => savedTexts.has(field) && field.value !== savedTexts.get(field);
const unsavedFields = (container) => [...container.querySelectorAll("input, textarea")].filter(isUnsaved);

/** Return true if `container` has no unsaved text, or the user agrees to lose it. It is then reset, so nothing asks twice. */
function mayDiscard(container = document) {
  const fields = unsavedFields(container);
  if (fields.length && !confirm("Discard your unsaved changes?")) return false;
  for (const field of fields) field.value = savedTexts.get(field);
  return true;
}

/** Show the screen of a link, even if it is the current one. */
function navigate(link) {
  if (!mayDiscard()) return;
  if (location.hash === link) route();
  else location.hash = link;
}

/** Handle `hashchange`. A page cannot cancel Back, so the previous address is restored instead. */
function routeUnlessDeclined(event) {
  if (mayDiscard()) route();
  else history.pushState(null, "", event.oldURL);
}

addEventListener("click", (event) => {
  const opensElsewhere = event.ctrlKey || event.metaKey || event.shiftKey;
  if (!event.target.closest("a[href^='#']") || (!opensElsewhere && mayDiscard())) return;
  event.stopPropagation();
  if (!opensElsewhere) event.preventDefault();
}, true);

addEventListener("beforeunload", (event) => {
  if (unsavedFields(document).length) event.preventDefault();
});

// Signing out drops the credentials before it reloads the page, so `beforeunload` would ask too late.
addEventListener("beforesignout", (event) => {
  if (!mayDiscard()) event.preventDefault();
});
