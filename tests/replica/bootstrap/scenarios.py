"""Nodes that are about to bootstrap or catch up, and their sources."""

from random import Random

from kvgossip.model.cluster_identity import ClusterIdentity, ClusterRecord
from kvgossip.replica.bootstrap.phases import META_RESTORED
from kvgossip.replica.membership.local_cluster import META_CLUSTER
from kvgossip.runtime.backup import EXCLUDED_META_KEYS
from kvgossip.store.memory import MemoryStore
from tests.replica.manual_replica import (
    WALL_MS,
    ManualReplica,
    is_ready,
    kv,
    run_until,
    start_cluster,
    with_tuning,
)

SLOW = with_tuning(batch_rows_max=4, exchange_requests_max=1)
"""Slows a bootstrap down, so that a test can interrupt it."""
KEYS = 600
COMMAND = "`kvgossip declare-complete`"
WAIT_MS_MAX = 20_000


def restore_backup(backup: MemoryStore, *, lists_members: bool = True) -> MemoryStore:
    """Return the store that ``kvgossip restore --into`` creates from ``backup``."""
    record = backup.get_meta(META_CLUSTER)
    assert record is not None
    identity = ClusterIdentity.restored(ClusterRecord.decode(record).identity.id, Random(1))
    store = backup.reopen(identity.digest_seed)
    for name in list(store._meta):
        if name in EXCLUDED_META_KEYS or (name.startswith("member/") and not lists_members):
            del store._meta[name]
    store._meta[META_CLUSTER] = ClusterRecord("test", identity).encode()
    store._meta[META_RESTORED] = b"\x01"
    return store


def node_with_data() -> ManualReplica:
    """Return a long-established single-node cluster with ``KEYS`` keys."""
    n1 = ManualReplica("n1", tuning=SLOW, wall_ms=WALL_MS - 1_000_000)
    for i in range(KEYS):
        n1.put(kv(f"k{i}"), b"%d" % i)
    n1.commit()
    return n1.crash_and_restart(start=2)


def copy_partially(n1: ManualReplica, n2: ManualReplica) -> None:
    """Run until ``n2`` has part of the data."""
    run_until(lambda: n2.store.tree.root.row_count > 0, [n1, n2], 5_000)
    assert n2.store.tree.root.row_count < KEYS
    assert not is_ready(n2)


def logged_remedies(node):
    return [reason for event in node.events if COMMAND in (reason := event.fields.get("reason", ""))]


def catch_up_cluster(size: int, catch_up_ms_max: int = WAIT_MS_MAX) -> list[ManualReplica]:
    return start_cluster(size, tuning=with_tuning(catch_up_ms_max=catch_up_ms_max))


def is_catching_up(node: ManualReplica) -> bool:
    return node.replica.catch_up.cause is not None
