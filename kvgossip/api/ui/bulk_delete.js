"use strict";
// Deletes the keys of a folder, or the elements of a set or map, by name. The API's own bulk deletes would also remove whatever
// was created after the user was asked.
/* exported bulkDelete */

const BULK_PAGE_ITEMS = 1000;
/** The browser holds all names in memory. */
const BULK_ITEMS_MAX = 1_000_000;
const BULK_TIMEOUT_MS = 60_000;

/** Return the functions `count`, for the question, and `remove`, which deletes what was last counted and returns the outcome.
 *
 *  `listings` are pairs of a URL, and a function that turns one of its pages into pairs of batch address and version.
 *  `changed` is the warning if a version has changed, or if the further check `hasUnseenChanges` finds something.
 *  `beforeEmptying` returns operations to run if nothing is going to be left. */
function bulkDelete({ changed, noun, listings, hasUnseenChanges, beforeEmptying }) {
  let counted = new Map();

  /** Return the versions by address, which is encoded as JSON. */
  async function list(copies) {
    const versions = new Map();
    for (const [url, itemsOf] of listings) {
      for (let cursor = ""; cursor !== null;) {
        const page = await requestDataJson(withParameter(withParameter(url, "limit", BULK_PAGE_ITEMS), "cursor", cursor), { copies: !cursor && copies, timeoutMs: BULK_TIMEOUT_MS });
        for (const [address, version] of itemsOf(page)) versions.set(JSON.stringify(address), version);
        if (versions.size > BULK_ITEMS_MAX) throw new Error(`The browser cannot delete more than ${plural(BULK_ITEMS_MAX, noun)} at once. Use the command line.`);
        cursor = page.cursor;
      }
    }
    return versions;
  }

  async function read(copies) {
    const current = await list(copies);
    const addedCount = current.keys().reduce((sum, address) => sum + !counted.has(address), 0);
    const hasChanged = current.entries().some(([address, version]) => counted.has(address) && counted.get(address) !== version);
    return { addedCount, hasChanged: hasChanged || await hasUnseenChanges?.(), lastSteps: !addedCount && await beforeEmptying?.() || [] };
  }

  async function send(copies, { addedCount, lastSteps }) {
    const operations = [...counted.keys()].map((address) => ({ op: "delete", ...JSON.parse(address) }));
    operations.splice(-1, 0, ...lastSteps);
    let deletedCount = 0;
    for (let start = 0; start < operations.length; start += BULK_PAGE_ITEMS) {
      const batch = operations.slice(start, start + BULK_PAGE_ITEMS);
      const lines = await runBatch(batch, copies, BULK_TIMEOUT_MS).catch((error) => {
        const describesWholeChange = error.problem?.stored ? start + batch.length === operations.length : start === 0;
        throw describesWholeChange ? error : new Error(`The delete stopped after ${formatNumber(deletedCount)} of ${plural(counted.size, noun)}. ${error.message}`);
      });
      deletedCount += lines.filter((line, index) => line.dot && batch[index].op === "delete").length;
    }
    return `Deleted ${plural(deletedCount, noun)}.${addedCount ? ` Kept ${plural(addedCount, noun)} that the question did not count.` : ""}`;
  }

  const conflictIn = ({ hasChanged }, isForced) => hasChanged && !isForced
    && `${changed}, so nothing was deleted. Deleting it again also removes any further changes to the counted ${noun}s.`;
  return {
    count: async () => (counted = await list(null)).size,
    remove: (consent) => applyChange({ read, conflictIn, send, anyway: "Deleting it again skips the check." }, consent),
  };
}
