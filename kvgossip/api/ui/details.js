"use strict";
// The parts that the detail views of all data types share: the card, and the metadata below the value.

const TYPES = {
  kv: "Last-write-wins register",
  mv: "Multi-value register",
  counter: "Counter",
  set: "Set",
  map: "Map",
};

const typeTag = (type) => el("span", { class: `tag ${type}`, title: TYPES[type] }, type);
const ttlText = (expiresMs) => (expiresMs ? `${formatDuration(Math.max(0, expiresMs - nodeNow()))} (expires ${fullTime(expiresMs)})` : "None");

/** Create a card with a header (type, name and `actions`), a `body`, and `facts` as pairs of label and text. A map field is
 *  shown below its map, so it gets a lower-level heading, and its `key` is the map's name. */
function detailCard({ type, name, key = name, actions, body, facts = [] }) {
  return el("section", { class: "panel card" },
    el("div", { class: "head" }, typeTag(type), el(type === "field" ? "h2" : "h1", { class: "grow" }, nameElement(name)), actions && el("div", { class: "row" }, actions)),
    el("div", { class: "body" }, body, !hasPermission("write", key) && el("p", { class: "soft" }, `Read-only: changing it ${denialReason("write", key)}.`)),
    facts.length > 0 && el("dl", { class: "facts" }, facts.map(([label, text]) => el("div", {}, el("dt", {}, label), el("dd", {}, text)))));
}

/** Fetch the listing entry of one key, or undefined if it has no value. A key sorts before all keys that it is a prefix of. */
async function summaryOf(kind, name) {
  const { items } = await requestDataJson(`/v1/keys?limit=1&kind=${kind}&prefix=${encodeURIComponent(name)}`, { timeoutMs: 20_000 });
  return items.find((item) => item.key === name);
}

/** The number of members or fields in a summary. */
const countText = (item) => (item.is_count_exact ? plural(item.count, ELEMENTS[item.kind][1]) : `${formatNumber(item.count)}+ ${ELEMENTS[item.kind][0]}`);

/** Describe which nodes have stored a write. The state of a node that does not respond is unknown. */
async function replicasOf(dot) {
  if (!dot || !hasPermission("observe")) return "–";
  try {
    const { copies, members } = await requestJson(`/v1/writes/${dot}`, { timeoutMs: 20_000 });
    const namesOf = (hasIt) => members.filter((member) => member.has_it === hasIt)
      .map((member) => escapeInvisible(member.name) + (member.is_stopped ? " (stopped)" : ""));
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
