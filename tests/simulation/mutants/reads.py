"""Mutants of reads with ``copies``, whose experiments are in ``scenarios/reads.py``, and of sessions."""

from tests.simulation.world.mutant import Mutant

_POLLS = "replica/repair/clock_polls.py"
_QUORUM = "replica/quorums/read_quorum.py"
_ROWS = "replica/quorums/row_polls.py"
_COMMIT = "replica/writes/group_commit.py"
_POSITIONS = "replica/writes/commit_positions.py"
_CHECKER = "ReadsReflectCopies"

READ_MUTANTS = (
    # A read counts a member as soon as it has responded, without waiting for its writes.
    Mutant(
        "read-does-not-wait-for-the-clock", _POLLS, " and self.covers(clock)", "", _CHECKER, "missed_write"
    ),
    # A read is content with one member less than a majority, which need not have acknowledged the write.
    Mutant(
        "read-majority-is-one-short",
        _QUORUM,
        "goal.required_count(local_count + len(eligible))",
        "goal.required_count(local_count + len(eligible)) - 1",
        _CHECKER,
        "missed_write",
    ),
    # A read joins an open round, whose responses may be older than the read.
    Mutant(
        "read-joins-an-earlier-round",
        _QUORUM,
        "            if queue.waiting and now_ms >= queue.next_round_ms():\n",
        "            if queue.rounds:\n"
        "                queue.rounds[-1].reads += queue.waiting\n"
        "                queue.waiting = []\n"
        "            if queue.waiting:\n",
        _CHECKER,
        "overlapping_reads",
    ),
    # A node vouches for a clock that has dropped the dots of stored writes for lack of room.
    Mutant("cut-clock-is-vouched-for", _COMMIT, "not self._omissions.ranges and ", "", _CHECKER, "cut_clock"),
    # An exchange counts as proof of having the peer's writes, although one of them was rejected.
    Mutant(
        "incomplete-exchange-counts-for-a-read",
        "replica/repair/initiator.py",
        "return self.phase is ExchangePhase.COMPLETE and (is_repaired or not self.found_difference)",
        "return True",
        _CHECKER,
        "incomplete_exchange",
    ),
    # A node vouches for its clock while it is rebuilding that from its rows.
    Mutant(
        "half-rebuilt-clock-is-vouched-for",
        _COMMIT,
        " and self.gc_index.is_durably_complete",
        "",
        _CHECKER,
        "rebuilt_clock",
    ),
    # A read ignores the responder's GC horizon, and so misses the deletes that are not in its clock.
    Mutant(
        "read-ignores-the-gc-horizon",
        _POLLS,
        "return gc_horizon_id <= self._horizon_state.effective_id",
        "return True",
        _CHECKER,
        "dropped_row",
    ),
    # A complete exchange is proof enough, even with a peer that is dropping stale rows.
    Mutant(
        "exchange-stands-in-for-the-gc-horizon",
        _QUORUM,
        " or not self._polls.has_reached_horizon(report.gc_horizon_id)",
        "",
        _CHECKER,
        "dropped_row",
    ),
    # A responder counts as soon as its rows arrive, before they are committed.
    Mutant(
        "polled-row-counts-before-its-commit",
        _ROWS,
        "poll.merging.add(replica)",
        "poll.merged.add(replica); poll.has_changed = True",
        _CHECKER,
        "unrelated_backlog",
    ),
    # A missing row counts, although the responder has dropped it under a later GC horizon.
    Mutant(
        "row-poll-ignores-the-gc-horizon",
        _ROWS,
        "self._may_lack_deletes or response.gc_horizon_id != self._horizon_state.effective_id",
        "False",
        _CHECKER,
        "dropped_row",
    ),
    # A conditional write stops waiting once its row polls are inconclusive.
    Mutant(
        "inconclusive-row-poll-ends-the-wait",
        _QUORUM,
        " or read.deadline_ms <= now_ms\n",
        " or read.deadline_ms <= now_ms or any(p.inconclusive for p in round_.row_polls.values())\n",
        _CHECKER,
        "outdated_horizon",
    ),
    # A responder counts although its row poll was inconclusive.
    Mutant(
        "inconclusive-row-poll-counts",
        _QUORUM,
        "self.synced | row_poll.merged",
        "self.synced | row_poll.merged | row_poll.inconclusive",
        _CHECKER,
        "outdated_horizon",
    ),
    # A condition is checked against the local state.
    Mutant(
        "conditional-write-does-not-catch-up",
        _ROWS,
        "return change.condition is not NO_CONDITION or (",
        "return (",
        _CHECKER,
        "dependent_writes",
    ),
    # A retried increment fetches its counter, but not the record that marks it as a retry.
    Mutant(
        "idempotency-record-is-not-polled",
        _ROWS,
        "return (*keys, change.idempotency_key)",
        "pass",
        _CHECKER,
        "retried_increment",
    ),
    # -- sessions, with the experiments of ``scenarios/sessions.py``
    # A node judges its own tokens by its node clock, which omits writes that it has.
    Mutant(
        "own-token-needs-the-node-clock",
        "replica/queries.py",
        "if session.issued_at is not None and ",
        "if False and ",
        "OwnSessionIsServed",
        "healing_session",
    ),
    # A node forgets its commits when it restarts.
    Mutant(
        "commits-of-earlier-runs-are-forgotten",
        _POSITIONS,
        "self._earlier.get(run, -1)",
        "-1",
        "OwnSessionIsServed",
        "healing_session",
    ),
    # A node serves the tokens of other nodes as if they were its own.
    Mutant(
        "any-token-counts-as-own",
        _POSITIONS,
        "self._earlier.get(run, -1)",
        "self._earlier.get(run, number)",
        "MonotonicReads",
        "healing_session",
    ),
    # A restored directory serves every token of the run from which it was copied.
    Mutant(
        "restored-copy-has-all-commits-of-its-run",
        _POSITIONS,
        "self._earlier.get(run, -1)",
        "number if run in self._earlier else -1",
        "MonotonicReads",
        "healing_session",
    ),
    # A node that has lost rows still serves the tokens that it issued before.
    Mutant(
        "commits-survive-lost-rows",
        _COMMIT,
        "        self.positions.forget_earlier_runs()\n",
        "",
        "MonotonicReads",
        "healing_session",
    ),
)
