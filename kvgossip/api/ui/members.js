"use strict";
// The table of the cluster's nodes as this node sees them, and the details of one of them.

const HEALTH_PROBLEMS = {
  "disk-full": "its disk is full",
  "disk-failed": "writes to its disk fail, and it keeps retrying",
  "disk-stalled": "its disk does not respond, so it rejects writes",
  "read-only": "its disk failed, so it is read-only until it restarts",
  "loop-stalled": "it is too busy to respond in time",
  "clock-wrong": "its clock is skewed",
  "starting": "it is starting",
  "data-incomplete": "it is missing data that other nodes have",
  "stopping": "it is shutting down",
};
/** The health states, ranked from worst to best. */
const HEALTH = {
  down: { rank: 0, label: "Down", tone: "bad" },
  degraded: { rank: 1, label: "Degraded", tone: "warn" },
  suspect: { rank: 2, label: "Suspect", tone: "warn" },
  stopped: { rank: 2, label: "Stopped", tone: "warn" },
  behind: { rank: 2, label: "Catching up", tone: "warn" },
  warned: { rank: 3, label: "Warning", tone: "warn" },
  alive: { rank: 3, label: "Healthy", tone: "ok" },
  left: { rank: 4, label: "Left", tone: "" },
};
const CATCH_UP_PROBLEMS = ["catching-up", "paused"];
const MEMBERS_SHOWN = 300;

function roundTripOf(member) {
  const ms = member.link_round_trip_ms ?? member.round_trip_ms;
  return member.is_self || ms == null ? "–" : `${ms.toFixed(1)} ms`;
}

const isLoopback = (address) => /^(localhost|127(\.\d+){3}|\[::1\]):\d+$/i.test(address);
/** True if a member may run on another host and accepts only local clients. From here, its address may lead to a different node. */
const isLoopbackOnly = (member) => !member.is_self && isLoopback(member.api) && !isLoopback(member.peer);
/** Such an address may also be a container's published port, so it is marked rather than hidden. */
const clientAddressOf = (member) => (isLoopbackOnly(member) ? `${member.api} (loopback only)` : member.api);

/** The columns after name and status. Those that are `measured` go stale when a node stops answering. */
const COLUMNS = [
  { title: "Address", style: "wide", read: clientAddressOf },
  { title: "Zone", style: "wide", read: (member) => member.zone || "–" },
  { title: "Version", style: "wide", read: (member) => member.software },
  { title: "Last seen", style: "num", read: (member) => (member.is_self || member.heard_ms_ago == null ? "–" : `${formatDuration(member.heard_ms_ago)} ago`) },
  { title: "Round trip", style: "num wide", measured: true, read: roundTripOf },
  { title: "Writes/s", style: "num wide", measured: true, read: ({ load }) => formatNumber(load.writes_per_s) },
  { title: "CPU", style: "num wide", measured: true, read: ({ load }) => `${Math.round(load.cpu_permille / 10)}%` },
  { title: "Memory", style: "num wide", measured: true, read: ({ load }) => formatBytes(load.memory_bytes) },
  { title: "Disk free", style: "num wide", measured: true, read: ({ load }) => formatBytes(load.disk_free_bytes || null) },
];

/** Only this node has `warnings`, because they are not gossiped. They do not count as unhealthy. */
const healthOf = (member) => HEALTH[member.is_stopped ? "stopped" : member.state !== "alive" ? member.state
  : !member.is_fit ? "degraded" : member.catchUp ? "behind" : member.warnings?.length ? "warned" : "alive"];
const hasFaultRule = (member) => member.link_trouble.startsWith("blocked by this node's fault rules");
const isUnhealthy = (member) => healthOf(member).rank < HEALTH.alive.rank;

/** The state of a node, as a sentence. */
function describeMember(member) {
  const name = escapeInvisible(member.name);
  const problems = member.troubles.map((problem) => HEALTH_PROBLEMS[problem] || problem).join(", and ");
  const seen = member.heard_ms_ago == null ? "" : ` It was last seen ${formatDuration(member.heard_ms_ago)} ago.`;
  const link = member.link_trouble ? ` The connection to it failed (${member.link_trouble}).` : "";
  if (member.isNameReused) return `${name} is absent, and a running node has the same name. If it was replaced, run kvgossip forget ${name}.`;
  if (member.is_stopped) return `${name} is stopped, and still counts toward a majority. Start it, or forget it if it will never return.`;
  if (member.state === "left") return `${name} has left the cluster.`;
  if (hasFaultRule(member)) return `${name} is blocked by this node's fault rules${member.state === "down" ? ", and so is considered down" : ""}.${seen}`;
  if (healthOf(member) === HEALTH.behind) return `${name} ${member.catchUp.detail}.`;
  if (healthOf(member) === HEALTH.warned) return `${name} ${member.warnings.map(({ detail }) => detail).join(". It ")}.`;
  if (member.state === "alive") return `${name} is ${member.is_fit ? "healthy" : `degraded: ${problems}`}.${link}`;
  return `${name} does not answer and ${member.state === "down" ? "is considered" : "may be"} down.${seen}${link}`;
}

/** Track which peers are catching up after a restart or a pause. That is not gossiped, so the peers are asked whenever one of
 *  them is new or has returned, until each has answered that it is up to date. */
function catchUpTracker() {
  const runOf = (member) => `${member.replica} ${member.generation} ${member.incarnation}`;
  /** The last answer of each run: its warning, or null if it has caught up. */
  let answers = new Map();
  let asking = null;

  async function ask(peers) {
    const report = await requestJson("/v1/cluster/check?roots-only").catch(() => ({ members: [] }));
    const hasStarted = ({ root, warnings }) => root && !warnings.some(({ problem }) => problem === "not-serving");
    const responders = new Map(report.members.filter(hasStarted).map(({ replica, warnings }) => [replica, warnings]));
    const answerOf = (peer) => (responders.has(peer.replica)
      ? responders.get(peer.replica).find(({ problem }) => CATCH_UP_PROBLEMS.includes(problem)) ?? null : answers.get(runOf(peer)));
    answers = new Map(peers.map((peer) => [runOf(peer), answerOf(peer)]));
    asking = null;
  }

  /** Set each member's `catchUp` to its warning, if it has one. */
  return async (members) => {
    const peers = members.filter((member) => !member.is_self && member.state === "alive" && member.is_fit);
    // A node that is copying its data ingests no snapshot while a check runs.
    const isCopying = members.some((member) => member.is_self && member.troubles.includes("data-incomplete"));
    if (!isCopying && peers.some((peer) => answers.get(runOf(peer)) !== null)) asking ||= ask(peers);
    // A check waits for members that are down, so the page waits for it only before it would call all of them healthy.
    if (!members.some(isUnhealthy)) await asking;
    for (const peer of peers) peer.catchUp = answers.get(runOf(peer));
  };
}

/** Create the node table and its detail panel. `show` takes the members and updates only the cells that changed. */
function membersTable() {
  const search = el("input", { type: "search", placeholder: "Find a node", "aria-label": "Find a node", oninput: () => show(members) });
  const searchRow = el("span", { class: "row", hidden: true }, el("span", { class: "soft" }, "Only unhealthy nodes are listed."), search);
  const body = el("tbody");
  const staleNote = el("p", { class: "foot soft wide", hidden: true }, "Figures in gray italics are the last ones received before the node stopped answering.");
  const details = el("section", { class: "panel card", hidden: true, "aria-label": "Node details" });
  const rows = new Map();
  let members = [];
  let selectedId = null;

  function show(latest) {
    members = latest;
    searchRow.hidden = members.length <= MEMBERS_SHOWN;
    const query = search.value.trim().toLowerCase();
    const shown = searchRow.hidden ? members
      : members.filter((member) => (query ? member.name.toLowerCase().includes(query) : isUnhealthy(member))).slice(0, MEMBERS_SHOWN);
    const visibleIds = new Set(shown.map((member) => member.replica));
    for (const [replica, row] of rows) if (!visibleIds.has(replica)) { row.remove(); rows.delete(replica); }
    shown.forEach((member, index) => {
      const row = rows.get(member.replica) || rowOf(member);
      if (body.children[index] !== row) body.insertBefore(row, body.children[index] || null);
      updateRow(row, member, member.replica === selectedId);
    });
    staleNote.hidden = shown.every((member) => member.state === "alive");
    const member = members.find((candidate) => candidate.replica === selectedId);
    details.hidden = !member;
    if (member) showMember(details, member);
  }

  function rowOf(member) {
    const choose = () => { selectedId = selectedId === member.replica ? null : member.replica; fill(details); show(members); };
    const row = el("tr", {},
      el("th", { scope: "row" }, el("button", { type: "button", class: "link", onclick: choose }), member.is_self && el("span", {}, "this node")),
      el("td", {}, el("span")), COLUMNS.map(({ style }) => el("td", { class: style })));
    rows.set(member.replica, row);
    return row;
  }

  const titles = [{ title: "Node" }, { title: "Status" }, ...COLUMNS].map(({ title, style }) => el("th", { scope: "col", class: style }, title));
  const table = el("section", { class: "panel card" },
    el("div", { class: "head" }, el("h2", { class: "grow" }, "Nodes"), searchRow),
    el("div", { class: "scroll", tabindex: 0, role: "region", "aria-label": "Nodes" }, el("table", { class: "nodes" }, el("thead", {}, el("tr", {}, titles)), body)),
    staleNote);
  return { parts: [table, details], show };
}

function updateRow(row, member, isSelected) {
  const [name, status, ...cells] = row.children;
  const { label, tone } = healthOf(member);
  setText(name.firstChild, escapeInvisible(member.name));
  name.firstChild.setAttribute("aria-expanded", isSelected);
  setText(status.firstChild, label);
  status.firstChild.className = `tag ${tone}`;
  COLUMNS.forEach(({ read, measured }, index) => {
    setText(cells[index], read(member));
    cells[index].classList.toggle("stale", Boolean(measured) && member.state !== "alive");
  });
}

/** Show a member's details. The buttons are created only once, so that a confirmation stays open while the figures update. */
function showMember(panel, member) {
  const isGone = (member.state === "down" && !hasFaultRule(member)) || member.state === "left";
  if (panel.dataset.of !== `${member.replica} ${isGone}` || !panel.childElementCount) {
    panel.dataset.of = `${member.replica} ${isGone}`;
    const send = async () => { await request(`/v1/cluster/forget/${member.replica}`, { method: "POST" }); };
    const forget = () => applyChange({ send }, { isUnchecked: true }); // this is how a cluster regains its majority
    fill(panel,
      el("div", { class: "head" }, el("h2", { class: "grow" }, "Node ", nameElement(member.name)),
        isGone && !hasPermission("operate") && el("span", { class: "soft" }, `Forgetting a node ${denialReason("operate")}.`),
        isGone && confirmButton("Forget…", `Remove ${escapeInvisible(member.name)} from the cluster? It rejoins if it comes back.`, "Forget", forget, "operate")),
      el("div", { class: "body tasks" }, el("dl"), !isGone && !member.is_self && [
        el("p", {}, "To remove it from the cluster and stop its process, run this",
          isLoopback(member.api) ? [" ", el("strong", {}, "on ", nameElement(member.name), "'s own host"), ". On any other host, it would stop the node there."] : ":"),
        commandBox(`kvgossip leave --url ${shellQuote(`${location.protocol}//${member.api}`)}`),
      ]));
  }
  const isCountUnknown = !member.entries && !/^0+$/.test(member.root); // it has data but does not report an entry count
  const measures = COLUMNS.filter(({ measured }) => measured).map(({ title, read }) => `${title} ${read(member)}`);
  showPairs(panel.querySelector("dl"), [
    ["Status", describeMember(member)],
    ["Entries", isCountUnknown ? "Not reported by its version" : `${formatNumber(member.entries)}, including tombstones`
      + (member.staleness_ms ? `; its data may be ${formatDuration(member.staleness_ms)} old` : "")],
    [member.state === "alive" ? "Load" : "Last known load", measures.join(" · "), member.state !== "alive" && "soft"],
    ["Client address", clientAddressOf(member)],
    ["Peer address", member.peer],
    ["Zone", member.zone || "None"],
    ["Tags", Object.entries(member.tags).map(([name, text]) => `${name}=${text}`).join(", ") || "None"],
    ["Version", member.software],
    ["Replica ID", `${member.replica} (generation ${member.generation})`],
  ]);
}

/** Fill a description list with `[name, text, tone]`, and change only what differs. */
function showPairs(list, pairs) {
  pairs.forEach(([name, text, tone], index) => {
    const at = 2 * index;
    setText(list.children[at] || list.appendChild(el("dt")), name);
    setText(list.children[at + 1] || list.appendChild(el("dd")), text);
    list.children[at + 1].className = tone || "";
  });
  while (list.childElementCount > 2 * pairs.length) list.lastChild.remove();
}
