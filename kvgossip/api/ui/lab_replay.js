"use strict";
// The writes that the lab follows, and their slow-motion replay. The replay starts by itself and runs behind the real
// cluster: whenever the nodes report more arrivals, it continues.

const SLIDER_MAX = 1000;
const prefersReducedMotion = matchMedia("(prefers-reduced-motion: reduce)");

/** One write, or two that conflict across a partition. The timeline and the measures describe the last one. */
let traces = [];
/** `mode` is "live" (it follows new arrivals), "playing" (the user asked for it) or "paused". */
const replay = { atMs: 0, endMs: 0, mode: "live", frameMs: null };

const dataOf = ({ root, kv, mv }) => ({ root, kv, mv });

/** Follow the next write of a `kv` key on each of these nodes. `updateCount` is how many updates are about to be made. */
function follow(key, writers, updateCount) {
  traces = writers.map((writer) => ({
    key, writer, updateCount, reachable: reachableFrom(writer), wasPartitioned: isPartitioned,
    arrivals: new Map(), missed: new Set(), hops: [], sentCount: 0, hasSpread: false, isCounting: true,
    after: new Map(nodes.map((node) => [node, node.after])),
    sent: new Map(nodes.map((node) => [node, node.sent])),
    before: new Map(nodes.map((node) => [node, dataOf(node)])),
  }));
  Object.assign(replay, { atMs: 0, endMs: 0, mode: "live" });
}

/** Update the traces with the arrivals that the nodes have reported since the last poll. */
function updateTraces() {
  let endMs = 0;
  for (const trace of traces) {
    for (const node of nodes) recordArrival(trace, node);
    countTraffic(trace);
    trace.hops = scheduleHops(hopsOf(trace, openings), endMs);
    endMs = Math.max(endMs, trace.hops.at(-1)?.playMs ?? 0);
  }
  replay.endMs = endMs;
  if (replay.mode === "live" && prefersReducedMotion.matches) replay.atMs = endMs;
}

/** Add the rumors that were sent since the last poll. The nodes count those of all keys together, so the first other write ends
 *  the count, which is then valid only if the traced write `hasSpread` before. */
function countTraffic(trace) {
  trace.isCounting &&= !hasOtherWrites(trace);
  if (!trace.isCounting) return;
  const countBefore = trace.sentCount;
  for (const node of nodes) {
    const sentBefore = trace.sent.get(node);
    trace.sentCount += node.sent < sentBefore ? node.sent : node.sent - sentBefore; // a restarted node counts from 0
    trace.sent.set(node, node.sent);
  }
  const hasDiedOut = countBefore > 0 && trace.sentCount === countBefore;
  trace.hasSpread ||= hasDiedOut || responding(trace.reachable).every((node) => trace.arrivals.has(node));
}

/** Whether another key has been written since this trace began, or the same key again. */
function hasOtherWrites(trace) {
  const arrivals = nodes.flatMap((node) => node.arrivals.filter((arrival) => arrival.number > trace.after.get(node)));
  const writeCount = (kind) => arrivals.filter((arrival) => arrival.by === "client" && arrival.kind === kind).length;
  return arrivals.some((arrival) => arrival.key !== trace.key) || Math.max(writeCount("kv"), writeCount("mv")) > traces.length;
}

function recordArrival(trace, node) {
  if (trace.arrivals.has(node)) return;
  // Of two conflicting writes the earlier one loses, so it is only ever seen on its own side.
  const isLast = trace === traces.at(-1);
  const isFromItsSide = ({ from }) => (nodes.some((other) => other.peer === from) ? trace.reachable.some((other) => other.peer === from) : isPartitioned);
  const staysOnItsSide = (arrival) => trace.reachable.includes(node) && (node === trace.writer || isFromItsSide(arrival));
  const found = node.arrivals.find((arrival) => arrival.kind === "kv" && arrival.key === trace.key && arrival.number > trace.after.get(node)
    && (isLast ? arrival !== traces[0].arrivals.get(node) : staysOnItsSide(arrival)));
  if (found) trace.arrivals.set(node, found);
  else if (node.isUnreachable) trace.missed.add(node);
  else if (isPartitioned && !trace.reachable.includes(node)) trace.before.set(node, dataOf(node));
}

/** The data that a node has at the current point of the replay. */
function replayedData(node) {
  const pending = replay.atMs < replay.endMs && traces.find((trace) => {
    const hop = trace.hops.find((candidate) => candidate.node === node);
    return hop ? hop.playMs > replay.atMs : trace.reachable.includes(node);
  });
  return pending ? pending.before.get(node) : dataOf(node);
}

/** The hops that the graph draws. Once it is over, a write from before the current partition is left out. */
function replayedHops() {
  const isOutdated = (trace) => isPartitioned && replay.atMs >= replay.endMs && (!trace.wasPartitioned || trace.hops.some((hop) => hop.since?.kind === "heal"));
  return traces.some(isOutdated) ? [] : traces.flatMap((trace) => trace.hops);
}

const isReplaying = () => replay.mode !== "paused" && replay.atMs < replay.endMs;

/** Advance the replay to this animation frame. Returns true if it has not ended. */
function advanceReplay(nowMs) {
  if (isReplaying()) replay.atMs = Math.min(replay.endMs, replay.atMs + nowMs - (replay.frameMs ?? nowMs));
  if (replay.atMs >= replay.endMs) replay.mode = "live";
  replay.frameMs = isReplaying() ? nowMs : null;
  return isReplaying();
}

function toggleReplay() {
  if (isReplaying()) replay.mode = "paused";
  else Object.assign(replay, { mode: "playing", atMs: replay.atMs < replay.endMs ? replay.atMs : 0 });
}

function seekReplay() {
  Object.assign(replay, { mode: "paused", atMs: (replay.endMs * Number($("position").value)) / SLIDER_MAX });
}

function drawPlayer() {
  const hops = traces.at(-1)?.hops ?? [];
  const landed = hops.filter((hop) => hop.playMs <= replay.atMs);
  $("slow-motion").hidden = replay.atMs >= replay.endMs;
  $("play").disabled = $("position").disabled = !hops.length;
  setText($("play"), isReplaying() ? "Pause" : replay.mode === "paused" ? "Resume" : "Replay");
  $("position").value = replay.endMs ? (SLIDER_MAX * replay.atMs) / replay.endMs : 0;
  const progress = `${landed.length} of ${nodes.length} nodes${landed.length ? `, ${hopTime(landed.at(-1))}` : ""}`;
  setText($("progress"), hops.length ? progress : "No write yet");
}
