"use strict";
// The cluster screen: overall health, live charts, the nodes, and the state of this node.

const POLL_MS = 2000;
const PROBLEMS_SHOWN = 10;
/** The result of a convergence check is outdated after this time, or as soon as the health of a node changes. */
const CHECK_CURRENT_MS = 15_000;

function clusterScreen(main) {
  const [health, lag, table, facts] = [healthBanner(), lagPanel(), membersTable(), el("dl", { class: "body" })];
  const charts = CHARTS.map(chartOf);
  const markCatchingUp = catchUpTracker();
  const card = (title, body) => el("section", { class: "panel card" }, el("div", { class: "head" }, el("h2", {}, title)), body);
  main.append(el("div", { class: "cluster" },
    health.root, lag.root, el("div", { class: "charts" }, charts.map(({ root }) => root)), table.parts,
    el("div", { class: "pair" }, card("This node", facts), card("Common operations", operations()))));

  pollEvery(POLL_MS, async () => {
    const { members } = await requestJson("/v1/cluster/members");
    const status = await requestJson("/v1/status");
    await markCatchingUp(members);
    if (!facts.isConnected) return;
    for (const member of members) member.warnings = member.is_self ? warningsOf(status) : [];
    for (const member of members) member.isNameReused = (member.is_stopped || member.state === "down") && status.members.reused_names.includes(member.name);
    members.sort((a, b) => healthOf(a).rank - healthOf(b).rank);
    rememberMembers(members);
    addSample(status);
    health.show(members, status);
    lag.show(status.lag);
    charts.forEach(({ draw }) => draw());
    table.show(members);
    showFacts(facts, status);
  }, showPollError);
}

/** One headline for the whole cluster, and a line for each problem. */
function healthBanner() {
  const sign = el("span", { class: "sign", "aria-hidden": "true" });
  const headline = el("h1", { "aria-live": "polite" }, "…");
  const [viewpoint, problems, checked] = [el("p", { class: "soft" }), el("ul"), el("output")];
  /** A fingerprint of the nodes' health, and the last check's result with the fingerprint from when it began. */
  let [situation, result] = ["", null];
  const showResult = (text, isOutdated = false) => {
    setText(checked, isOutdated ? `Outdated result: ${text}` : text);
    checked.classList.toggle("outdated", isOutdated);
  };
  const ageResult = () => {
    result.isOutdated ||= result.situation !== situation || Date.now() - result.atMs > CHECK_CURRENT_MS;
    showResult(result.text, result.isOutdated);
  };
  const check = async () => {
    const [isLatest, before] = [beginRender(checked), situation];
    result = null;
    showResult("Comparing the data of all nodes…");
    const text = await checkConvergence().catch((error) => error.message);
    if (!isLatest()) return;
    result = { text, situation: before || situation, atMs: Date.now() };
    ageResult();
  };
  const root = el("section", { class: "panel health" },
    sign, el("div", {}, headline, viewpoint), el("button", { type: "button", onclick: check }, "Check convergence"), problems, checked);

  function show(members, status) {
    const unhealthy = members.filter(isUnhealthy);
    const has = (name) => status.health.some(({ problem }) => problem === name);
    const count = members.filter((member) => member.state !== "left" || member.is_stopped).length;
    const areAll = (health) => unhealthy.every((member) => healthOf(member) === health);
    const condition = areAll(HEALTH.stopped) ? "stopped" : areAll(HEALTH.behind) ? "catching up" : "unhealthy";
    const localProblems = problemsOf(status);
    let words = count === 1 ? "The node is healthy" : `All ${formatNumber(count)} nodes are healthy`;
    const warnings = accountWarnings(status.accounts);
    if (warnings.length) words = "The accounts need attention";
    if (localProblems.length) words = "This node has a problem";
    if (unhealthy.length) words = `${formatNumber(unhealthy.length)} of ${plural(count, "node")} ${unhealthy.length === 1 ? "is" : "are"} ${condition}`;
    if (!unhealthy.length && CATCH_UP_PROBLEMS.some(has)) words = "This node is catching up";
    if (has("fault-rules")) words = "This node's fault rules block other nodes";
    if (!status.has_joined) words = "This node has not joined its cluster";
    const isBad = !status.has_joined || status.accounts.warnings.some(({ kind }) => kind === "open") || unhealthy.some((member) => member.state === "down");
    root.dataset.tone = isBad ? "bad" : unhealthy.length || localProblems.length || warnings.length ? "warn" : "ok";
    setText(sign, root.dataset.tone === "ok" ? "✓" : "!");
    setText(headline, words);
    setText(viewpoint, `Cluster ${status.cluster}, as seen by ${status.node}`);
    document.title = `${unhealthy.length ? `(${unhealthy.length}) ` : ""}Cluster – kvgossip`;
    const lines = [...localProblems, ...warnings, ...unhealthy.slice(0, PROBLEMS_SHOWN).map(describeMember)];
    while (problems.childElementCount > lines.length) problems.lastChild.remove();
    lines.forEach((line, index) => setText(problems.children[index] || problems.appendChild(el("li")), line));
    situation = members.map((member) => `${member.replica} ${member.generation} ${healthOf(member).label}`).sort().join();
    if (result) ageResult();
  }
  return { root, show };
}

/** The problems in this node's verdict that have no sentence of their own, here or in its member record. */
function warningsOf(status) {
  const worded = ["not-serving", "not-joined", "maybe-incomplete", "accounts-suspended"];
  return status.health.filter(({ problem, reactions }) => !reactions.includes("gossiped") && !worded.includes(problem));
}

/** Describe this node's own problems, one sentence each. */
function problemsOf(status) {
  return [
    !status.has_joined && "Writes to this node are not replicated to any other node.",
    !status.is_ready && `This node is not serving clients: it ${status.not_ready_because || "is starting or stopping"}.`,
    status.read_only_because && `This node rejects writes: ${status.read_only_because}.`,
    status.incomplete_because && status.is_ready && `This node ${status.incomplete_because}.`,
    ...warningsOf(status).map(({ detail }) => `This node ${detail}.`),
    status.lag?.stalled_ms && "This node is behind the other nodes and is not catching up.",
    status.refused_because && `Most nodes reject this node: ${status.refused_because}.`,
  ].filter(Boolean);
}

/** Ask all nodes whether they have every write so far. This is done on request only, because it can take seconds. */
async function checkConvergence() {
  const { converged, members, stopped } = await requestJson("/v1/cluster/check", { timeoutMs: 20_000 });
  const responders = members.filter((member) => member.root);
  const states = new Set(responders.map((member) => member.root)).size;
  const missing = members.length - responders.length;
  // The first member is this node, whose problems are already listed.
  const warnings = members.slice(1).flatMap(({ name, warnings }) => warnings.map(({ detail }) => ` ${escapeInvisible(name)} ${detail}.`))
    .slice(0, PROBLEMS_SHOWN).join("");
  const held = states > 1 ? "all earlier writes, and their Merkle roots differ because of newer ones" : `the same ${plural(responders[0]?.entries ?? 0, "entry", "entries")}`;
  if (converged) return `Converged at ${clockTime()}: every ${stopped.length ? "running " : ""}node has ${held}.${warnings}`;
  const behind = members.filter((member) => member.is_behind).map(({ name }) => escapeInvisible(name));
  const cause = behind.length ? `${behind.join(", ")} ${behind.length > 1 ? "are" : "is"} behind` : "the Merkle roots differ, but no node is known to be behind";
  const summary = states > 1 ? `Not converged at ${clockTime()}: ${cause}.`
    : `The nodes that answered had the same data at ${clockTime()}.`;
  return (missing ? `${summary} ${plural(missing, "node")} did not answer.` : summary) + warnings;
}

function describeGcBlocker(member, retirement) {
  const reason = member.reason === "disk" ? "disk problem" : member.has_fault_rule ? "fault rule" : "unreachable";
  let limit = "";
  if (member.hold_ms) limit = `, until it is forgotten or they are about ${formatDuration(member.hold_ms)} old`;
  else if (member.state === "alive") limit = ", no time limit";
  else if (!retirement.has_majority) limit = ", no time limit without a majority";
  return `${member.name} (${reason}${limit})`;
}

function showFacts(list, status) {
  const { retirement, seeds, clock_correction_ms: skewMs } = status;
  const blockers = retirement.held_up_by.map((member) => describeGcBlocker(member, retirement));
  const tombstones = retirement.waiting ? `${formatNumber(retirement.waiting)} awaiting garbage collection, the oldest for ${formatDuration(retirement.oldest_ms_ago)}` : "None";
  const isBlocked = retirement.waiting > 0 && blockers.length > 0;
  const unreached = seeds.filter((seed) => seed.state !== "reached" && seed.state !== "itself");
  const certificates = status.certificates.map(({ port, subject, ends_ms: endsMs, refused_because: refusal }) =>
    `For ${port}: valid until ${fullTime(endsMs)} (${subject})${refusal ? `, and the changed files are not in effect: ${refusal}` : ""}`);
  const exposed = status.unencrypted_links.filter((peer) => !/^(127\.|\[::1\]:|localhost:)/.test(peer));
  const traffic = status.unencrypted_links.length ? "Unencrypted, but only on this host" : status.members.alive > 1 ? "Encrypted" : "No connected peers";
  showPairs(list, [
    ["Storage", status.data_dir || "In memory only: a restart loses this node's data"],
    ["Tombstones", isBlocked ? `${tombstones}; blocked by ${blockers.join(", ")}` : tombstones, isBlocked && "warn"],
    ["Last backup", status.last_backup ? fullTime(status.last_backup.taken_ms) : "None from this node"],
    ["Peer traffic", exposed.length ? `Unencrypted to ${exposed.join(", ")}` : traffic, exposed.length && "warn"],
    ["TLS certificates", certificates.join("; ") || "None"],
    ["Clock skew", skewMs ? `${formatDuration(Math.abs(skewMs))} ${skewMs > 0 ? "behind" : "ahead of"} the other nodes (compensated)` : "None detected", skewMs && "warn"],
    ["Seeds", unreached.map((seed) => `${seed.seed} (${seed.reason || seed.state})`).join("; ") || (seeds.length ? `${seeds.length} of ${seeds.length} reachable` : "None"),
      unreached.length && "warn"],
  ]);
}

/** List common administrative tasks with commands that are ready to copy. */
function operations() {
  return el("div", { class: "body tasks" }, [
    ["Back up this node's data", "backup", `${new Date().toISOString().slice(0, 10)}.kvgossip`],
    ["Invite another host to the cluster", "invite"],
    ["Merge this cluster with another one", "join", "HOST"],
    ["Remove this node from the cluster and stop its process", "leave"],
  ].map(([description, ...words]) => [el("p", {}, description), nodeCommandBox(...words)]));
}
