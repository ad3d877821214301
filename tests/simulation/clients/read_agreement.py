"""Checks whether all nodes return the same results for reads.

Reads can agree before Merkle roots do, because a root also covers tombstones and expired values, which no
client sees.
"""

from collections.abc import Sequence

from kvgossip.model.ids import CLIENT_KINDS, Key, Kind
from kvgossip.replica.reads.scan import Scan
from kvgossip.replica.replica import Replica
from tests.simulation.world.node import SimNode


def do_reads_agree(nodes: Sequence[SimNode], wall_ms: int) -> bool:
    """Return True if all serving nodes return the same values for every key.

    All nodes are read at ``wall_ms``, so that clock skew alone causes no difference. Bootstrapping nodes
    reject reads, and are skipped.
    """
    serving = [node.replica for node in nodes if node.replica is not None and not node.is_bootstrapping]
    # Nodes with equal Merkle roots store the same rows, so reading one of them is enough.
    by_root = {replica.status().root: replica for replica in serving}
    if len(by_root) <= 1:
        return True
    first, *others = by_root.values()
    values = _read_all(first, wall_ms)
    return all(_read_all(other, wall_ms) == values for other in others)


def _read_all(replica: Replica, wall_ms: int) -> dict[Key, list[bytes]]:
    """Return the live values of all client keys and idempotency records (``Kind.IDEMPOTENCY``)."""
    values: dict[Key, list[bytes]] = {}
    for kind in (*CLIENT_KINDS, Kind.IDEMPOTENCY):
        scan = Scan(Key(bytes([kind])))
        while not scan.is_done:
            values |= {
                view.key: [value.body for value in view.values]
                for view in scan.step(replica.rows, wall_ms).views
            }
    return values
