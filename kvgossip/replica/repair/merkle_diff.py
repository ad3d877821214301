"""Descends two Merkle trees to find the rows in which the initiator and its peer differ.

This module only adds work to the ``RepairQueue``, which sends it later. If the peer has listed a range,
``_diff_rows`` compares the rows. If this node has, the peer compares them, and ``_push_wanted`` acts on its
response.

The comparison reflects the moment at which the peer responded. Later changes are spread by gossip or found by
the next exchange. A response that violates the protocol raises ``RemoteError``.
"""

from collections.abc import Sequence
from itertools import pairwise

from kvgossip.errors import RemoteError
from kvgossip.replica.repair.hash_ranges import (
    FULL_RANGE,
    RangeComparison,
    RangeView,
    checked_range,
    is_newer,
    unpack_hashes,
    unpack_ranges,
)
from kvgossip.replica.repair.in_flight import KeysByHash
from kvgossip.replica.repair.repair_queue import COMPARED_RANGES_MAX, RepairQueue
from kvgossip.store.interface import HASH_MAX
from kvgossip.wire.messages import Compared, ExchangeOpened, RangeChildren


class MerkleDiff:
    def __init__(self, view: RangeView, repair_queue: RepairQueue) -> None:
        self._view = view
        self._repair_queue = repair_queue
        self._pushes = repair_queue.pushes

    def handle_opened(self, opened: ExchangeOpened, *, row_count: int, stream_count: int) -> None:
        """Queue the initial work when the roots differ. ``row_count`` is the local count at the start.

        An empty node copies ``stream_count`` ranges in parallel, each with one request at a time.
        """
        if opened.row_count == 0:
            self._pushes.add_range(0, HASH_MAX)
        elif row_count == 0:
            bounds = [(HASH_MAX + 1) * index // stream_count for index in range(stream_count + 1)]
            for first, end in pairwise(bounds):
                self._repair_queue.stream(first, end - 1)
        else:
            self._descend([RangeChildren(*FULL_RANGE, opened.fingerprints)])

    def handle_compared(self, response: Compared, listed_keys: KeysByHash) -> None:
        """Descend into the ranges that the peer has described, and push the rows that it asks for.

        ``listed_keys`` has the keys of the rows that this node listed in its request.
        """
        if len(response.children) + len(response.rows) > COMPARED_RANGES_MAX:
            raise RemoteError(f"more than {COMPARED_RANGES_MAX} ranges described in one response")
        nonempty = []
        for described in response.children:
            hash_range = checked_range(described.prefix, described.bits)
            if self._view.row_count(hash_range) == 0:
                self._repair_queue.fetch(hash_range.first, hash_range.last)
            else:
                nonempty.append(described)
        self._descend(nonempty)
        for comparison in self._view.compare_listings(response.rows, read_all_listed=True):
            self._diff_rows(comparison)
        # These ranges differ too, but their descriptions did not fit in the response.
        self._repair_queue.compare(unpack_ranges(response.undescribed))
        self._push_wanted(response, listed_keys)

    def _push_wanted(self, response: Compared, listed_keys: KeysByHash) -> None:
        # ``wanted`` has the hashes at which the peer lacks a row, and then those at which its row is older.
        wanted = unpack_hashes(response.wanted)
        missing_count = max(len(wanted) - response.outdated_count, 0)
        for key_hash in wanted[:missing_count]:
            self._pushes.add_range(key_hash, key_hash)
        for key_hash in wanted[missing_count:]:
            if key_hash not in listed_keys:
                raise RemoteError("an earlier row at a hash at which none was listed")
            self._pushes.add_newer(listed_keys[key_hash])

    def _descend(self, described: Sequence[RangeChildren]) -> None:
        """Queue the children that differ."""
        for child, is_empty_on_peer in self._view.differing_children(described):
            if is_empty_on_peer:
                self._pushes.add_range(child.first, child.last)
            else:
                self._repair_queue.compare([child])

    def _diff_rows(self, comparison: RangeComparison) -> None:
        """Queue the repairs for a range that the peer has listed in full.

        Rows that are newer here or exist only here are pushed. All other differing rows are fetched.
        """
        hash_range, remote, local = comparison.range, comparison.remote, comparison.local
        unmatched_keys = {row.hash: row.key for row in comparison.unmatched_rows}
        for key_hash, remote_rows in sorted(remote.items()):
            local_rows = local.get(key_hash, {})
            if key_hash in unmatched_keys and is_newer(local_rows, remote_rows):
                self._pushes.add_newer(unmatched_keys[key_hash])
            elif not remote_rows.keys() <= local_rows.keys():
                # The peer has a version that is unknown here. The merge shows whether to push ours back.
                self._repair_queue.fetch(key_hash, key_hash, local_key=unmatched_keys.get(key_hash))
            if len(local_rows) > len(remote_rows):  # a hash collision, and the peer lacks a key
                self._pushes.add_range(key_hash, key_hash)

        # Push the rows that exist only here. ``local`` may not show them all, because the scan of a large
        # range stops at the listing limit.
        if comparison.is_too_large or not local.keys() <= remote.keys():
            self._pushes.add_range(hash_range.first, hash_range.last, excluded=set(comparison.listed_hashes))
