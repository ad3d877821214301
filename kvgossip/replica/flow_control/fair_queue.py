"""Fair queuing, so that a small write or a renewal does not wait for an import on a narrow link.

Replication cannot see which client a write came from, so it groups similar writes into *flows*, by a hash of
the key's first segment and by the size of the entry. The flows share the link by deficit round robin, and a
new flow goes first, as in the FQ-CoDel queue of Linux. Each flow is a FIFO queue.

A flow with nothing queued may also *overtake*: send a little although the link has no room.

As in CoDel, only a standing queue counts as congestion. For its first ``IN_ORDER_MS``, callers serve a
backlog *in order* and let nothing overtake it, so that a pointer arrives after the keys that it names.
"""

import re
from collections import OrderedDict
from collections.abc import Hashable, Iterator
from dataclasses import dataclass, field
from itertools import accumulate
from zlib import crc32

from kvgossip.model.ids import Key

type Flow = tuple[int, ...]

IN_ORDER_MS = 500
QUANTUM_BYTES = 4 << 10
"""What a flow sends in one turn, and how much of it may overtake."""
PREFIX_BUCKETS = 16
"""Keeps an import with many prefixes from getting as many turns."""
SMALL_COMMIT_ROWS_MAX = 8
_FIRST_SEGMENT = re.compile(rb"[^/:]*[/:]")


def flow_of(key: Key, size: int) -> Flow:
    """Entries of one flow differ in size by at most a factor of four."""
    segment = _FIRST_SEGMENT.match(key)
    return crc32(segment[0] if segment else key[:1]) % PREFIX_BUCKETS, size.bit_length() // 2


def traits_of(commit_row_count: int, *, is_renewal: bool = False) -> Flow:
    """Return the suffix of a flow that sets renewals and isolated writes apart from a similar import."""
    return is_renewal, commit_row_count <= SMALL_COMMIT_ROWS_MAX


@dataclass(slots=True)
class _FlowQueue[K: Hashable, V]:
    items: OrderedDict[K, tuple[V, int]] = field(default_factory=OrderedDict)
    """Each item with its size."""
    deficit_bytes: int = QUANTUM_BYTES


class FairQueue[K: Hashable, V]:
    """Items that are identified by a key, of which the queue holds at most one each."""

    def __init__(self) -> None:
        self._queues: OrderedDict[Flow, _FlowQueue[K, V]] = OrderedDict()
        """The flows that have items, in the order of their turns."""
        self._flows: OrderedDict[K, Flow] = OrderedDict()
        """In the order of arrival."""
        self._overtaken_bytes: dict[Flow, int] = {}
        self._started: set[Flow] = set()
        """The flows that have gone first since a turn last ended. Others would starve if they did again."""
        self.size_bytes = 0

    def __len__(self) -> int:
        return len(self._flows)

    def __contains__(self, key: K) -> bool:
        return key in self._flows

    def __iter__(self) -> Iterator[K]:
        return iter(self._flows)

    def get(self, key: K) -> V | None:
        flow = self._flows.get(key)
        return None if flow is None else self._queues[flow].items[key][0]

    def heads(self) -> Iterator[V]:
        """Yield the oldest item of each flow."""
        return (next(iter(queue.items.values()))[0] for queue in self._queues.values())

    def put(self, key: K, item: V, flow: Flow, size: int) -> None:
        """Append an item. If it replaces one, it takes that one's place, even in another flow."""
        flow = self._flows.setdefault(key, flow)
        queue = self._queues.get(flow)
        if queue is None:
            queue = self._queues[flow] = _FlowQueue()
            self._queues.move_to_end(flow, last=flow in self._started)
            self._started.add(flow)
        if key in queue.items:
            self.size_bytes -= queue.items[key][1]
        queue.items[key] = item, size
        self.size_bytes += size

    def peek_next(self, *, in_order: bool = False) -> V:
        """Return the item that ``take_next`` would remove."""
        queue = self._oldest_flow() if in_order else self._advance_turn()
        return next(iter(queue.items.values()))[0]

    def take_next(self, *, in_order: bool = False) -> V:
        """Remove the item whose turn it is, or the oldest one. The queue must not be empty."""
        queue = self._oldest_flow() if in_order else self._advance_turn()
        key, (item, size) = next(iter(queue.items.items()))
        queue.deficit_bytes -= 0 if in_order else size
        self.remove(key)
        return item

    def _oldest_flow(self) -> _FlowQueue[K, V]:
        return self._queues[next(iter(self._flows.values()))]

    def _advance_turn(self) -> _FlowQueue[K, V]:
        while True:
            flow, queue = next(iter(self._queues.items()))
            if queue.deficit_bytes > 0:
                return queue
            queue.deficit_bytes += QUANTUM_BYTES
            self._queues.move_to_end(flow)
            self._started.clear()

    def remove(self, key: K) -> V | None:
        if (flow := self._flows.pop(key, None)) is None:
            return None
        items = self._queues[flow].items
        item, size = items.pop(key)
        self.size_bytes -= size
        if not items:
            del self._queues[flow]
        return item

    def take_sparse_flows(self) -> list[V]:
        """Remove the flows that would have overtaken, if the backlog had not been served in order."""
        taken: list[V] = []
        for queue in list(self._queues.values()):
            totals = accumulate(size for _, size in queue.items.values())
            if all(total <= QUANTUM_BYTES for total in totals):
                for key, (item, _) in list(queue.items.items()):
                    self.remove(key)
                    taken.append(item)
        return taken

    def drop_longest_flow(self) -> None:
        for key in list(max([queue.items for queue in self._queues.values()], key=len)):
            self.remove(key)

    def try_overtake(self, flow: Flow, size: int) -> bool:
        """Return True if an item may be sent at once, although the link has no room."""
        overtaken_bytes = self._overtaken_bytes.get(flow, 0) + size
        if flow in self._queues or overtaken_bytes > QUANTUM_BYTES:
            return False
        self._overtaken_bytes[flow] = overtaken_bytes
        return True

    def record_room(self) -> None:
        """Let every flow overtake anew, because the link has caught up with what did."""
        self._overtaken_bytes.clear()

    def check_invariants(self) -> None:
        queues = self._queues
        assert self._flows == {key: flow for flow, queue in queues.items() for key in queue.items}
        assert self.size_bytes == sum(size for queue in queues.values() for _, size in queue.items.values())
        assert all(queue.items for queue in queues.values())
