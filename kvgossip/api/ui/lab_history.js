"use strict";
// Shows the writes that were lost in a partition, from the history of the conflict key. The rest of the lab works without
// history.

const LAB_PREFIX = "lab/";
const LAB_KEEP = "1h";
const LOST_SHOWN_MAX = 3;

/** Why the history could not be switched on or read; empty if it could. */
let historyFailure = "";
/** Pairs of a lost version and its winner, read after `heal` while the nodes had the Merkle root `root`. */
let losses = null;

const conflictKeyHistory = (node, kind, query = "") => requestJson(`/v1/history/${kind}/${CONFLICT_KEY}${query}`, { node: node.url });

/** Have these nodes record the lab's keys, unless a policy already covers them. The policy replicates to the others. */
async function switchHistoryOn(subset) {
  historyFailure = "";
  await Promise.all(subset.map(async (node) => {
    try {
      for (const kind of ["kv", "mv"]) {
        if (!(await conflictKeyHistory(node, kind)).policy) await request(`/v1/history/${kind}?prefix=${LAB_PREFIX}&keep=${LAB_KEEP}`, { node: node.url, method: "PUT" });
      }
    } catch (error) {
      historyFailure = error.message;
    }
  }));
}

/** How many updates the nodes send for one write. History adds its record, and the expiry of each record that it replaces. */
const updatesPerWrite = (replacedCount) => (historyFailure ? 1 : 2 + replacedCount);

/** Call after every poll. Once the nodes have converged after a heal, read which writes of that partition have lost. */
async function updateLosses() {
  const [node, heal] = [responding()[0], healing?.heal];
  if (isPartitioned || !healing?.result || !node || (losses?.heal === heal && losses.root === node.root)) return;
  const { root } = node;
  try {
    const lost = (await conflictKeyHistory(node, "kv", `?conflicts&since=${new Date(partitionedAtMs).toISOString()}`)).versions;
    const all = lost.length ? (await conflictKeyHistory(node, "kv")).versions : [];
    losses = { heal, root, pairs: lost.map((version) => [version, all.find((other) => other.version === version.lost_to)]) };
  } catch (error) {
    historyFailure ||= error.message;
    if (error instanceof HttpError) losses = { heal, root, pairs: [] };
  }
}

function describeWrite(version) {
  const value = version.deleted ? "a delete" : version.value == null ? "a value" : `“${shortLabel(version.value)}”`;
  return [el("b", {}, value), version.node && [" on ", nameElement(version.node)]];
}

function drawLosses() {
  const isDue = !isPartitioned && losses !== null && losses.heal === healing.heal;
  const pairs = isDue ? losses.pairs : [];
  const reason = isDue && !pairs.length && conflict && historyFailure;
  $("lost").hidden = !pairs.length && !reason;
  redraw($("lost"), [pairs, reason], () => (pairs.length ? [
    el("h2", {}, `The partition cost ${plural(pairs.length, "write")}`),
    pairs.slice(0, LOST_SHOWN_MAX).map(([lost, winner]) => el("p", {}, describeWrite(lost), " lost to ",
      winner ? [describeWrite(winner), `, written ${formatMs(winner.time_ms - lost.time_ms).replace(" ", "\u00a0")} later.`] : "a later write.")),
    el("a", { href: `${ROOT}/ui#/history/kv/${encodeURIComponent(CONFLICT_KEY)}/${pairs[0][0].version}` }, `Restore it from the history of ${CONFLICT_KEY}`),
  ] : reason && el("p", { class: "soft" }, `The lost write cannot be shown, because history is not available: ${reason}`)));
}
