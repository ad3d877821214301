"use strict";
// The guard for unsaved text. Forms register their fields, and whatever replaces a form calls `mayDiscard` first.
/* exported guarded, navigate, routeUnlessDeclined, markAsSent, watchDiscard */

const savedTexts = new WeakMap();
/** The fields whose content was sent to the node, without a response so far. */
const sentFields = new WeakSet();
const discardCounts = new WeakMap();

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
  const question = fields.some((field) => sentFields.has(field))
    ? "Your change was already sent, so it may be stored even if you discard it here. Discard it anyway?" : "Discard your unsaved changes?";
  if (fields.length && !confirm(question)) return false;
  for (const field of fields) {
    field.value = savedTexts.get(field);
    discardCounts.set(field, (discardCounts.get(field) ?? 0) + 1);
  }
  return true;
}

/** Return a function that tells whether the user has discarded one of `fields` since this call. */
function watchDiscard(fields) {
  const counts = fields.map((field) => discardCounts.get(field));
  return () => fields.some((field, index) => discardCounts.get(field) !== counts[index]);
}

/** Note that discarding `fields` no longer stops their change, and return a function that takes this back. */
function markAsSent(fields) {
  const marked = fields.filter((field) => !sentFields.has(field));
  marked.forEach((field) => sentFields.add(field));
  return () => marked.forEach((field) => sentFields.delete(field));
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
