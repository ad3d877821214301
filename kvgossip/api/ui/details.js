"use strict";
// What the detail views of all data types have in common: the frame, and the facts below the value.

const TYPES = {
  kv: "Last-write-wins register",
  mv: "Multi-value register",
  counter: "Counter",
  set: "Set",
  map: "Map",
};

const typeTag = (type) => el("span", { class: `tag ${type}`, title: TYPES[type] }, type);
const ttlText = (expiresMs) => (expiresMs ? `${duration(Math.max(0, expiresMs - Date.now()))} (expires ${fullTime(expiresMs)})` : "None");

/** A card with the type, the name and the `actions` on top, then `body`, then `facts` as pairs of name and text.
 *  The field of a map is shown below its map, so it gets a lesser heading, and its `key` is that of the map. */
function detailCard({ type, name, key = name, actions, body, facts = [] }) {
  return el("section", { class: "panel card" },
    el("div", { class: "head" }, typeTag(type), el(type === "field" ? "h2" : "h1", { class: "grow" }, named(name)), actions && el("div", { class: "row" }, actions)),
    el("div", { class: "body" }, body, !may("write", key) && el("p", { class: "soft" }, `Read-only: changing it ${whyDenied("write", key)}.`)),
    facts.length > 0 && el("dl", { class: "facts" }, facts.map(([label, text]) => el("div", {}, el("dt", {}, label), el("dd", {}, text)))));
}

/** What the listing says about one key; undefined if it has no value. A key sorts before all that extend its name. */
async function summaryOf(kind, name) {
  const { items } = await askJson(`/v1/keys?limit=1&kind=${kind}&prefix=${encodeURIComponent(name)}`, { patienceMs: 20_000 });
  return items.find((item) => item.key === name);
}

/** The number of members or fields in a summary. */
const countText = (item) => (item.is_count_exact ? plural(item.count, ELEMENTS[item.kind][1]) : `${number(item.count)}+ ${ELEMENTS[item.kind][0]}`);

/** Which nodes have a write. A node that does not answer may have it or not. */
async function replicasOf(dot) {
  if (!dot || !may("observe")) return "–";
  try {
    const { copies, members } = await askJson(`/v1/writes/${dot}`, { patienceMs: 20_000 });
    const namesOf = (hasIt) => members.filter((member) => member.has_it === hasIt).map((member) => plain(member.name));
    const [behind, unknown] = [namesOf(false), namesOf(null)];
    return [
      `${copies} of ${plural(members.length, "node")}`,
      behind.length > 0 && `not yet on ${behind.join(", ")}`,
      unknown.length > 0 && `${unknown.join(", ")} ${unknown.length === 1 ? "does" : "do"} not answer`,
    ].filter(Boolean).join("; ");
  } catch (error) {
    return error.message;
  }
}
