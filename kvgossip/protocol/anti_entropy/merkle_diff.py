"""Findings of one session: the differences that the peer's answers show go onto the agenda.

A difference is taken as it was when the peer answered. Rows that have changed since then are found by the
next exchange, or already travel as rumors. An answer that breaks the protocol raises ``RemoteError``.
"""

from collections.abc import Callable
from itertools import pairwise

from kvgossip.config import Tuning
from kvgossip.errors import RemoteError
from kvgossip.model.ids import Key
from kvgossip.protocol.anti_entropy.hash_ranges import (
    WHOLE,
    Range,
    checked_range,
    is_later,
    unpack_hashes,
    unpack_pairs,
    unpack_ranges,
)
from kvgossip.protocol.anti_entropy.in_flight import Held
from kvgossip.protocol.anti_entropy.local_ranges import Beside, RangeView
from kvgossip.protocol.anti_entropy.repair_queue import COMPARED_RANGES_MAX, RepairQueue
from kvgossip.store.interface import HASH_MAX
from kvgossip.wire.messages import Compared, ExchangeOpened, Fetch, Fetched, Given

HashKey = Callable[[Key], int]
"""The hash of a key, which is its place in the tree."""


class MerkleDiff:
    """Compares what the peer describes with the committed rows of this node."""

    def __init__(self, view: RangeView, agenda: RepairQueue, hash_key: HashKey, tuning: Tuning) -> None:
        self._view = view
        self._hash_key = hash_key
        self._agenda = agenda
        self._tuning = tuning

    def take_opened(self, opened: ExchangeOpened, *, row_count: int, stream_count: int) -> None:
        """The roots differ. ``row_count``: how many rows this node had at the opening.

        An empty node copies ``stream_count`` ranges in parallel, each with one request at a time.
        """
        if opened.row_count == 0:
            self._agenda.give(0, HASH_MAX)
        elif row_count == 0:
            bounds = [(HASH_MAX + 1) * index // stream_count for index in range(stream_count + 1)]
            for first, end in pairwise(bounds):
                self._agenda.stream(first, end - 1)
        else:
            self._descend(WHOLE, opened.fingerprints)

    def take_compared(self, answer: Compared, held: Held) -> None:
        if len(answer.children) + len(answer.rows) > COMPARED_RANGES_MAX:
            raise RemoteError(f"more than {COMPARED_RANGES_MAX} ranges described in one response")
        for described in answer.children:
            r = checked_range(described.prefix, described.bits)
            if self._view.row_count(r) == 0:
                self._agenda.fetch(r.first, r.last)
            else:
                self._descend(r, described.fingerprints)
        for beside in self._view.lay_beside(answer.rows, reads_on=True):
            self._settle_rows(beside)
        self._agenda.compare(unpack_ranges(answer.undescribed))
        wanted = unpack_hashes(answer.wanted)
        lacked_count = max(len(wanted) - answer.earlier_count, 0)
        for hashed in wanted[:lacked_count]:
            self._agenda.give(hashed, hashed)
        for hashed in wanted[lacked_count:]:
            if hashed not in held:
                raise RemoteError("an earlier row at a hash at which none was listed")
            self._agenda.give_later(held[hashed])
        self._give_tied(answer, held)

    def take_given(self, answer: Given) -> None:
        """Fetch the other keys that the peer has at the hashes of what it was given."""
        for hashed in unpack_hashes(answer.tied):
            self._agenda.fetch(hashed, hashed)

    def take_fetched(self, request: Fetch, answer: Fetched, held: Held, *, is_filtered: bool) -> None:
        """Fetch next what the answer left out.

        ``is_filtered``: the peer may have withheld values, so a row that is missing has not vanished there.
        """
        self._give_tied(answer, held)
        if not is_filtered:
            self._give_vanished(request, answer, held)
        rest = unpack_pairs(request.ranges)[answer.done_count :]
        if not rest:
            return
        first, last = rest[0]
        if not first <= answer.next_hash <= last:
            raise RemoteError("the response to a fetch ends outside the requested range")
        asked_from = (first, request.after)
        if answer.done_count == 0 and (answer.next_hash, answer.next_after) <= asked_from:
            raise RemoteError("the response to a fetch does not continue from the requested position")
        self._agenda.fetch_on(rest, at=answer.next_hash, after=answer.next_after, held=held)

    def _give_tied(self, answer: Compared | Fetched, held: Held) -> None:
        """Give the rows at hashes where the answer brought another key than ours: the peer may lack ours."""
        if not held:
            return
        keys = [entry.key for entry in answer.entries] + [offer.key for offer in answer.offers]
        places = [(self._hash_key(key), key) for key in keys]
        for hashed in sorted({hashed for hashed, key in places if held.get(hashed, key) != key}):
            self._agenda.give(hashed, hashed)

    def _give_vanished(self, request: Fetch, answer: Fetched, held: Held) -> None:
        """Give our rows at hashes where the peer had one when it was compared, and has forgotten it since.

        No merge will show that the peer lacks ours.
        """
        if not held:
            return
        done = unpack_pairs(request.ranges)[: answer.done_count]
        if request.after:  # an earlier answer has brought rows of this one
            done = done[1:]
        keys = [entry.key for entry in answer.entries] + [offer.key for offer in answer.offers]
        brought = {self._hash_key(key) for key in keys}
        for hashed, _ in done:
            if hashed in held and hashed not in brought:
                self._agenda.give(hashed, hashed)

    def _descend(self, r: Range, theirs: bytes) -> None:
        for child, is_empty_there in self._view.differing_children(r, theirs):
            if is_empty_there:
                self._agenda.give(child.first, child.last)
            else:
                self._agenda.compare([child])

    def _settle_rows(self, beside: Beside) -> None:
        """The peer listed a whole range: fetch what is different or additional there, give what is later
        here."""
        r, theirs, mine = beside.range, beside.theirs, beside.mine
        others = {row.hash: row.key for row in beside.others}
        for hashed, there in sorted(theirs.items()):
            here = mine.get(hashed, {})
            if hashed in others and is_later(here, there):
                self._agenda.give_later(others[hashed])
            elif not there.keys() <= here.keys():  # the merge shows whether the peer lags
                self._agenda.fetch(hashed, hashed, held=others.get(hashed))
            if len(here) > len(there):  # two keys with one hash, of which the peer has fewer
                self._agenda.give(hashed, hashed)
        if beside.row_count > self._tuning.rows_listed_max or not mine.keys() <= theirs.keys():
            self._agenda.give(r.first, r.last, but=set(theirs))
