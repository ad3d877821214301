"use strict";
// Which screen is shown, and what happens while the node is silent.

const SCREENS = {
  cluster: ["Cluster", clusterScreen],
  keys: ["Keys", keysScreen],
  changes: ["Changes", changesScreen],
  key: ["", keyScreen],
  history: ["", historyScreen],
  conflicts: ["", conflictsScreen],
};
const AGAIN_MS = 2000;
/** The names of the nodes by their replica id. */
const nodes = new Map();
let others = [];
let silentSinceMs = 0;

// -- a node that is silent

/** Remember whom the reader could ask instead, and the names of all. */
function noteMembers(members) {
  others = members.filter((member) => !member.is_self && member.state === "alive" && !isLoopbackOnly(member)).slice(0, 5);
  members.forEach((member) => nodes.set(member.replica, member.name));
  if (!HAS_ACCOUNTS) setText($("who"), `Node ${plain(members.find((member) => member.is_self).name)}`);
}

addEventListener("answered", () => {
  silentSinceMs = 0;
  $("gone").hidden = true;
  document.body.classList.remove("old");
});

/** A request that is repeated has failed: what is shown stays, and says how old it is. */
function silent(error) {
  if (error.status === 403) {
    stops.splice(0).forEach((stop) => stop());
    fill($("main"), el("section", { class: "panel empty" }, el("h1", {}, "Permission denied"),
      el("p", {}, `${error.message} An operator can grant it in the accounts file.`),
      el("button", { type: "button", onclick: signOut }, "Sign in with another account")));
    return;
  }
  silentSinceMs ||= Date.now();
  document.body.classList.add("old");
  const why = error instanceof Refusal ? `${location.host} responded with an error: ${error.message}` : `${location.host} has not answered since ${clockTime(silentSinceMs)}.`;
  const elsewhere = others.map((member, index) => [index ? " · " : "", el("a", { href: `${location.protocol}//${member.api}/ui${location.hash}` }, member.name)]);
  fill($("gone"), el("strong", {}, why), " The data below may be out of date. Retrying… ", elsewhere.length > 0 && ["Other nodes: ", elsewhere]);
  $("gone").hidden = false;
}

/** Do `act` now, and again until the node answers. `onRefusal` gets what it refuses. */
function untilAnswered(act, onRefusal) {
  let stop = null;
  every(AGAIN_MS, async () => {
    try { await act(); } catch (error) {
      if (!(error instanceof Refusal)) throw error;
      onRefusal(error);
    }
    stop();
  }, silent);
  stop = stops.at(-1);
}

// -- screens

/** Show the screen that the address names: `#/key/kv/app%2Fcolor`. */
function route() {
  const [, id = "cluster", ...rest] = location.hash.split("/");
  const [title, screen] = SCREENS[Object.hasOwn(SCREENS, id) ? id : "cluster"];
  let names = [];
  try { names = rest.map(decodeURIComponent); } catch { /* somebody has changed the address */ }
  const main = $("main");
  const current = title ? id : "keys";
  if (current !== "keys" || !browser?.root.isConnected) {
    stops.splice(0).forEach((stop) => stop());
    fill(main);
    main.focus({ preventScroll: true });
  }
  document.title = `${title || "Keys"} – kvgossip`;
  fill($("nav"),
    Object.entries(SCREENS).filter(([, [text]]) => text)
      .map(([one, [text]]) => el("a", { href: `#/${one}`, "aria-current": one === current ? "page" : null }, text)),
    document.documentElement.dataset.laboratory === "1" && el("a", { href: `${ROOT}/ui/lab` }, "Lab"));
  screen(main, names);
}

addEventListener("hashchange", route);
addEventListener("keydown", (event) => {
  const isTyping = /^(INPUT|TEXTAREA|SELECT)$/.test(document.activeElement.tagName);
  const field = $("search") || document.querySelector("main input");
  if (event.key === "/" && !isTyping && !event.ctrlKey && field) { event.preventDefault(); field.focus(); }
});

(async () => {
  try {
    noteAccount(await askJson("/v1/account"));
    if (may("observe")) noteMembers((await askJson("/v1/cluster/members")).members);
  } catch { /* the screen finds out what is wrong */ }
  route();
})();
