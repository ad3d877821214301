"""Whether nodes would answer all reads alike.

Reads can agree before Merkle roots do, because a root also covers tombstones and expired values, which no
client sees.
"""

from collections.abc import Sequence

from kvgossip.model.entry import live_values
from kvgossip.model.ids import Key, is_element, whole_of
from kvgossip.model.mv import MvEntry
from kvgossip.model.tallies.counted import CountedEntry
from kvgossip.model.tallies.end_row import EndRow
from kvgossip.node.replica import Replica
from kvgossip.sim.world.cluster import ROWS_MAX
from kvgossip.sim.world.node import SimNode


def do_reads_agree(nodes: Sequence[SimNode], wall_ms: int) -> bool:
    """True if all of ``nodes`` that serve reads return the same values for every key.

    All are read at ``wall_ms``, so that clock skew alone does not count as a difference. A node that is
    catching up refuses reads, and is left out.
    """
    serving = [node.replica for node in nodes if node.replica is not None and not node.is_waiting]
    by_root = {replica.status().root: replica for replica in serving}
    if len(by_root) <= 1:
        return True
    first, *others = by_root.values()
    values = _read_all(first, wall_ms)
    return all(_read_all(other, wall_ms) == values for other in others)


def _read_all(replica: Replica, wall_ms: int) -> dict[Key, list[bytes]]:
    rows = replica.scan(Key(b""), None, rows_max=ROWS_MAX, bytes_max=1 << 30)
    ends = {key: entry.end for key, entry, _ in rows if isinstance(entry, EndRow)}
    found = {}
    for key, entry, _ in rows:
        end = ends.get(whole_of(key)) if is_element(key) else None
        visible = entry
        if end is not None and isinstance(entry, MvEntry | CountedEntry):
            visible = entry.closed(end.cut(wall_ms))
        if values := live_values(visible, wall_ms):
            found[key] = [value.body for value in values]
    return found
