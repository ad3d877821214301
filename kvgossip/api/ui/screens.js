"use strict";
// Routing between the screens, and the banner that appears while the node is unreachable.

const SCREENS = {
  cluster: ["Cluster", clusterScreen],
  keys: ["Keys", keysScreen],
  changes: ["Changes", changesScreen],
  accounts: ["Accounts", accountsScreen],
  key: ["", keyScreen],
  history: ["", historyScreen],
  conflicts: ["", conflictsScreen],
};
const RETRY_MS = 2000;
/** The names of the nodes by their replica id. */
const nodes = new Map();
let fallbackNodes = [];
let unreachableSinceMs = 0;

// -- an unreachable node

/** Remember the names of all members, and a few nodes to offer the user if this one becomes unreachable. */
function rememberMembers(members) {
  fallbackNodes = members.filter((member) => !member.is_self && member.state === "alive" && !isLoopbackOnly(member)).slice(0, 5);
  members.forEach((member) => nodes.set(member.replica, member.name));
  if (!HAS_ACCOUNTS) setText($("who"), `Node ${escapeInvisible(members.find((member) => member.is_self).name)}`);
}

addEventListener("answered", () => {
  unreachableSinceMs = 0;
  $("gone").hidden = true;
  document.body.classList.remove("old");
});

/** Handle a failed poll: keep the current content, and mark it as stale. */
function showPollError(error) {
  if (error.status === 403) {
    stopCallbacks.splice(0).forEach((stop) => stop());
    fill($("main"), el("section", { class: "panel empty" }, el("h1", {}, "Permission denied"),
      ...(error.lacksPermission ? [
        el("p", {}, `${error.message} An operator can grant it with “kvgossip account add”.`),
        el("button", { type: "button", onclick: signOut }, "Sign in with another account"),
      ] : [el("p", {}, error.message)])));
    return;
  }
  unreachableSinceMs ||= Date.now();
  document.body.classList.add("old");
  const reason = error instanceof HttpError ? `${location.host} responded with an error: ${error.message}` : `${location.host} has not answered since ${clockTime(unreachableSinceMs)}.`;
  const fallbackLinks = fallbackNodes.map((member, index) => [index ? " · " : "", el("a", { href: `${location.protocol}//${member.api}/ui${location.hash}` }, member.name)]);
  fill($("gone"), el("strong", {}, reason), " The data below may be out of date. Retrying… ", fallbackLinks.length > 0 && ["Other nodes: ", fallbackLinks]);
  $("gone").hidden = false;
}

/** Run `action`, and retry it until the node responds. An error response goes to `onHttpError`. */
function retryUntilResponse(action, onHttpError) {
  let stop = null;
  pollEvery(RETRY_MS, async () => {
    try { await action(); } catch (error) {
      if (!(error instanceof HttpError)) throw error;
      onHttpError(error);
    }
    stop();
  }, showPollError);
  stop = stopCallbacks.at(-1);
}

// -- screens

/** Show the screen that the URL fragment names, for example `#/key/kv/app%2Fcolor`. */
function route() {
  const [, requested, ...rest] = location.hash.split("/");
  const id = Object.hasOwn(SCREENS, requested) ? requested : hasPermission("observe") ? "cluster" : "keys";
  const [title, screen] = SCREENS[id];
  let names = [];
  try { names = rest.map(decodeURIComponent); } catch { /* the fragment has invalid percent-encoding */ }
  const main = $("main");
  const current = title ? id : "keys";
  if (current !== "keys" || !browser?.root.isConnected) {
    stopCallbacks.splice(0).forEach((stop) => stop());
    fill(main);
    main.focus({ preventScroll: true });
  }
  document.title = `${title || "Keys"} – kvgossip`;
  fill($("nav"),
    Object.entries(SCREENS).filter(([, [text]]) => text)
      .map(([screenId, [text]]) => el("a", { href: `#/${screenId}`, "aria-current": screenId === current ? "page" : null }, text)),
    document.documentElement.dataset.laboratory === "1" && el("a", { href: `${ROOT}/ui/lab` }, "Lab"));
  screen(main, names);
}

addEventListener("keydown", (event) => {
  const isTyping = /^(INPUT|TEXTAREA|SELECT)$/.test(document.activeElement.tagName);
  const field = $("search") || document.querySelector("main input");
  if (event.key === "/" && !isTyping && !event.ctrlKey && field) { event.preventDefault(); field.focus(); }
});

(async () => {
  try {
    setAccount(await requestJson("/v1/account"));
    if (hasPermission("observe")) rememberMembers((await requestJson("/v1/cluster/members")).members);
  } catch { /* the screen's own requests will report the error */ }
  addEventListener("hashchange", routeUnlessDeclined); // not earlier, or the next line could replace a form that is in use
  addEventListener("permissionschange", () => (browser?.root.isConnected ? browser.redraw() : route()));
  route();
})();
