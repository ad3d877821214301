"use strict";
// `applyChange`, through which the UI makes every change.
//
// A *change* is an object with these members, of which only `send` is required:
//
//   read(copies)                   returns the current state of whatever the change replaces
//   conflictIn(current, isForced)  describes a difference from what the user has seen, or returns a falsy value
//   send(copies, current)          writes what the user has changed, and may return a message about the result
//   anyway                         a sentence that tells the user how to go on without a majority
//   fields                         the form fields that hold the change
//
// `copies` is the query that makes a request involve a majority. Two changes at different nodes can still both pass their checks,
// and the loser cannot be told from a change that a later write has replaced. So the page says what became of its own request,
// and then shows what is stored.
/* exported applyChange */

const MAJORITY = "copies=majority&max-wait=3";
const ATTEMPTS_MAX = 3;
const UNCHECKED = "This node could not check for changes on other nodes, because it is cut off from the majority or still catching up. Nothing was written.";
const UNCONFIRMED = "Your change is stored on this node, but too few other nodes have confirmed it. A change on another node may still replace it.";
const UNANSWERED = "Your change was sent, and may have been applied.";
let runningChangeCount = 0;

/** True if a failed write certainly had no effect. After a timeout or a proxy's 502, it may have been applied. */
const isRefusal = ({ status, problem }) => status < 500 || /^\/problems\/(?!outcome-unknown|internal-error)/.test(problem?.type);
/** True if a request had no effect, because the node could not catch up with enough others. */
const lacksMajority = (error) => /(too-few|behind)-replicas$/.test(error.problem?.type);

/** Check a change against a majority, send it, and return its *outcome*, whose `status` is one of these:
 *
 *    done         A majority has stored it or, with `consent.isUnchecked`, this node has.
 *    unconfirmed  This node has stored it, but too few others have confirmed that.
 *    conflict     Nothing was written, because the state is now `current`.
 *    unchecked    Nothing was written, because no majority has responded.
 *    discarded    Nothing was written, because the user has discarded the fields in time.
 *
 *  An outcome also has `isStored`, a `message` and, if the user may insist, the `consent` to pass with the next attempt.
 *  Any other failure is thrown, with `mayBeStored` unless it is certain that nothing was written. */
async function applyChange({ read, conflictIn, send, anyway, fields = [] }, consent = {}) {
  const copies = consent.isUnchecked ? null : MAJORITY;
  const [author, isDiscarded] = [accountName, watchDiscard(fields)];
  const conflict = (message, current) => ({ status: "conflict", message, current, consent: { ...consent, isForced: true } });
  runningChangeCount += 1;
  try {
    for (let attempt = 1; ; attempt += 1) {
      const current = await read?.(copies);
      checkSameAccount(author);
      if (isDiscarded()) return { status: "discarded", message: "" };
      const difference = conflictIn?.(current, consent.isForced);
      if (difference) return conflict(difference, current);
      const unmark = markAsSent(fields);
      try {
        const message = await send(copies, current) ?? "";
        unmark();
        return { status: "done", isStored: true, message };
      } catch (error) {
        if (!error.problem?.stored && !isRefusal(error)) throw Object.assign(new Error(`${error.message} ${UNANSWERED}`), { mayBeStored: true });
        unmark();
        if (error.problem.stored) return { status: "unconfirmed", isStored: true, message: UNCONFIRMED };
        if (error.status !== 412) throw error;
        if (attempt === ATTEMPTS_MAX) return conflict("The value keeps changing, so nothing was written.", current);
      }
    }
  } catch (error) {
    if (!lacksMajority(error)) throw error;
    return { status: "unchecked", message: `${UNCHECKED} ${anyway}`, consent: { ...consent, isUnchecked: true } };
  } finally {
    runningChangeCount -= 1;
  }
}

addEventListener("beforeunload", (event) => {
  if (runningChangeCount && !isSignedOut) event.preventDefault();
});

addEventListener("beforesignout", (event) => {
  if (runningChangeCount && !event.defaultPrevented && !confirm("Not all of your changes have been stored yet. Sign out anyway?")) event.preventDefault();
});
