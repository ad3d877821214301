"""Dots: the names of writes.

A writer numbers its dots one by one. A later start that keeps the writer id continues at a counter made from
its wall time (``first_counter``). That is above every counter that a copy of its directory can have issued.

Source: Almeida, Baquero, Gonçalves, Preguiça, Fonte, "Scalable and Accurate Causality Tracking for
Eventually Consistent Stores" (2014).
"""

import re
from typing import NamedTuple

from kvgossip.errors import EncodingError
from kvgossip.model.ids import ReplicaId

COUNTER_MAX = (1 << 64) - 1
_DOT = re.compile(r"([0-9a-f]{16})-([1-9][0-9]{0,19})")
START_BITS = 20
"""A start has room for a million dots per millisecond before it reaches the range of a later start."""
START_WALL_MS_MAX = 1 << 43
"""The year 2248. No start begins at a later time: a counter has 64 bits, and the dots after it need room."""


class Dot(NamedTuple):
    """(writer id, counter): names one write for ever. ``counter`` starts at 1.

    A node counts its writes to all keys together, so the dots of one key have holes between them. For the
    dots of one key see ``model/causality/version_vector.py``, for those that a node holds ``model/causality/node_clock.py``.
    """

    writer: ReplicaId
    counter: int

    def __str__(self) -> str:
        return f"{self[0]:016x}-{self[1]}"  # ``format_id``, inlined for speed


def parse_dot(text: str) -> Dot:
    """The dot that ``str`` wrote. Raises ``EncodingError``."""
    match = _DOT.fullmatch(text)
    if match is None or int(match[2]) > COUNTER_MAX:
        raise EncodingError(
            "a dot consists of 16 hexadecimal digits, a hyphen and a number, as in the Kv-Dot header"
        )
    return Dot(ReplicaId(int(match[1], 16)), int(match[2]))


def first_counter(last: int, wall_ms: int) -> int:
    """The first counter of a start whose writer id has issued counters up to ``last``."""
    return max(last + 1, wall_ms << START_BITS)


def is_restart_counter(counter: int) -> bool:
    """True if a start began at ``counter``: the hole below it then misses no dots."""
    return counter % (1 << START_BITS) == 0
