"""A restored or forgotten node resurrects neither a removed TTL nor a deleted counter total."""

import pytest

from kvgossip.model.causality.dot import Dot
from kvgossip.model.causality.hlc import Timestamp, timestamp_at
from kvgossip.model.causality.node_clock import NodeClock
from kvgossip.model.crdt.counter import CounterEntry
from kvgossip.model.crdt.counter_shards import CounterShard
from kvgossip.model.crdt.expiry import Expiry
from kvgossip.model.crdt.value import Value
from kvgossip.model.gc.horizon import GcHorizon
from kvgossip.model.gc.outdated_expiry import revoke_outdated_expiry
from kvgossip.model.ids import Key, ReplicaId
from kvgossip.replica.gc import counter_resets, scanner
from kvgossip.replica.writes.operations import DropCollection, Increment, Touch, Write
from tests.replica.manual_replica import ManualReplica, kv
from tests.simulation.datatypes import late_updates, stale_rejoin
from tests.simulation.datatypes.cluster import DOWN_MS, ThreeNodeCluster
from tests.simulation.datatypes.partition_cases import KEY, MAP, X
from tests.simulation.datatypes.stale_rejoin import COLLECTED_MS
from tests.suites import cases, slow

TTL_MS = 120_000


def values_on_all_nodes(cluster: ThreeNodeCluster, key: Key) -> list[bytes | None]:
    return [None if (value := cluster.read(node, key)) is None else value.body for node in cluster.nodes]


def rejoin(cluster: ThreeNodeCluster) -> None:
    cluster.isolated = frozenset()
    cluster.advance(DOWN_MS)
    cluster.heal()


@pytest.mark.slow
@pytest.mark.parametrize("key", [KEY, X])
def test_a_deleted_counter_does_not_come_back_with_its_old_sum(key: Key) -> None:
    cluster = ThreeNodeCluster(1)
    n1, n2, isolated = cluster.nodes
    cluster.change(isolated, Increment(key, 1_000))
    cluster.isolate_and_forget(isolated)
    cluster.change(isolated, Increment(key, 20))  # which the DELETE does not see
    cluster.change(n1, Write(key, None))
    cluster.advance(COLLECTED_MS)
    for node in (n1, n2):
        assert node.replica.rows.get(key) is None, "the tombstone is kept"
        cluster.restore(node, node.store)  # a restart
    cluster.change(isolated, Increment(key, 1))
    rejoin(cluster)
    assert values_on_all_nodes(cluster, key) == [b"21"] * 3


@pytest.mark.slow
@pytest.mark.parametrize("key", [KEY, X])
@cases("added", [0, 1], ci=1)
def test_a_deleted_sum_stays_deleted_if_an_older_copy_comes_back_first(key: Key, added: int) -> None:
    cluster = ThreeNodeCluster(1)
    n1, restored, isolated = cluster.nodes
    cluster.change(isolated, Increment(key, 1_000))
    cluster.heal()
    backup = restored.store.copy()
    cluster.change(isolated, Increment(key, 200))
    cluster.isolate_and_forget(isolated)
    cluster.change(n1, Write(key, None))
    cluster.advance(COLLECTED_MS)
    assert n1.replica.rows.get(key) is None, "the tombstone is kept"
    cluster.isolated = frozenset((restored,))
    cluster.restore(restored, backup)
    cluster.change(restored, Increment(key, 30))
    cluster.isolated = frozenset((isolated,))
    cluster.advance(DOWN_MS)
    assert cluster.read(n1, key) == cluster.read(restored, key) is not None
    if added:
        cluster.change(isolated, Increment(key, added))
    rejoin(cluster)
    assert values_on_all_nodes(cluster, key) == [b"%d" % (30 + added)] * 3


@pytest.mark.slow
@pytest.mark.parametrize("is_forgotten", [False, True])
def test_a_writer_does_not_continue_from_an_older_copy_of_its_deleted_sum(is_forgotten: bool) -> None:
    cluster = ThreeNodeCluster(1)
    n1, restored, writer = cluster.nodes
    cluster.change(writer, Increment(KEY, 1_000))
    cluster.heal()
    backup = restored.store.copy()
    cluster.change(writer, Increment(KEY, 200))
    cluster.heal()
    if is_forgotten:  # then it never holds the tombstone, and has no reset record
        cluster.isolate_and_forget(writer)
    cluster.change(n1, Write(KEY, None))
    cluster.advance(COLLECTED_MS)
    rejoin(cluster)
    cluster.isolated = frozenset((restored,))
    cluster.restore(restored, backup)
    cluster.change(restored, Increment(KEY, 30))
    cluster.isolated = frozenset((n1,))
    cluster.advance(DOWN_MS)
    assert values_on_all_nodes(cluster, KEY) == [None, b"30", b"30"]
    cluster.change(writer, Increment(KEY, 1))
    rejoin(cluster)
    assert values_on_all_nodes(cluster, KEY) == [b"31"] * 3


@pytest.mark.slow
@pytest.mark.parametrize("is_past", [False, slow(True)])
@pytest.mark.parametrize("is_deleted", [False, True])
def test_a_restored_node_does_not_bring_back_a_ttl(is_deleted: bool, is_past: bool) -> None:
    cluster = ThreeNodeCluster(1)
    n1, _, restored = cluster.nodes
    for key, collection in ((KEY, KEY), (X, MAP)):
        cluster.change(n1, Increment(key, 5))
        cluster.change(n1, Touch(collection, cluster.wall_ms(n1) + TTL_MS))
    cluster.heal()
    backup = restored.store.copy()
    for change in (Write(KEY, None), DropCollection(MAP)) if is_deleted else (Touch(KEY, 0), Touch(MAP, 0)):
        cluster.change(n1, change)
    cluster.advance(COLLECTED_MS)
    assert n1.replica.rows.get(MAP) is None
    for key in (KEY, X) if is_deleted else ():
        cluster.change(n1, Increment(key, 5))
    cluster.change(n1, Write(kv("keeps frontiers coming"), Value(b"", "", cluster.wall_ms(n1) + TTL_MS)))
    cluster.advance(is_past * (TTL_MS + COLLECTED_MS))
    cluster.restore(restored, backup)
    rejoin(cluster)
    cluster.advance(TTL_MS)
    assert values_on_all_nodes(cluster, KEY) == values_on_all_nodes(cluster, X) == [b"5"] * 3


@pytest.mark.slow
@pytest.mark.parametrize("seed", [0, len(late_updates.CASES)])
def test_data_on_a_forgotten_node_still_expires_by_its_ttl(seed: int) -> None:
    late_updates.expiry_while_member_removed(seed)


@pytest.mark.slow
@pytest.mark.parametrize("seed", [3, 8])
def test_slow_scan_of_a_forgotten_node_deletes_only_its_expired_fields(
    seed: int, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Gossip delivers the fields to nodes without the TTL, and the next horizon comes during the scan."""
    monkeypatch.setattr(scanner, "STEP_ROWS", 1)
    cluster = ThreeNodeCluster(seed)
    node, _, absent = cluster.nodes
    cluster.change(node, Write(X, Value(b"1")))
    cluster.change(node, Touch(MAP, cluster.wall_ms(node) + 60_000))
    cluster.isolate_and_forget(absent)
    fields = [Key(X + b"%d" % number) for number in range(40)]
    for number, field in enumerate(fields):
        cluster.change(absent, Increment(field, 1) if number % 2 else Write(field, Value(b"1")))
    cluster.change(node, Write(KEY, None))
    cluster.advance(late_updates.COLLECTED_MS)
    cluster.change(absent, Write(fields[0], Value(b"after the expiry")))
    cluster.change(node, Increment(fields[1], 5))
    cluster.isolated = frozenset()
    cluster.advance(DOWN_MS)
    cluster.heal()
    expected = [b"after the expiry", b"5", *[None] * 38]
    assert [values_on_all_nodes(cluster, field) for field in fields] == [[value] * 3 for value in expected]


@pytest.mark.slow
def test_writes_of_a_forgotten_node_survive_a_removed_ttl() -> None:
    late_updates.ttl_cleared_while_member_removed(0)


def test_recreated_counter_does_not_inherit_the_ttl_of_a_collected_one() -> None:
    old = Expiry(Dot(ReplicaId(1), 1), timestamp_at(1_000), 90_000, Timestamp(0))
    gc_horizon = GcHorizon(2, NodeClock().with_dots([old.dot]), timestamp_at(2_000))
    recreated = CounterEntry(None, (CounterShard(ReplicaId(2), 1, 5, timestamp_at(3_000), 0, 0),), None)
    remote = recreated.merge(CounterEntry(None, (), old))
    assert remote.live(90_000) is None
    assert remote.merge(revoke_outdated_expiry(recreated, remote, gc_horizon)).live(90_000) == recreated.live(
        90_000
    )
    assert revoke_outdated_expiry(recreated, remote, GcHorizon(2)) is remote, "an unseen expiry applies"


@pytest.mark.slow
@cases("seed", [0, *map(slow, range(1, 8))], ci=2)
def test_cluster_behaves_like_a_single_server_after_a_rejoin(seed: int) -> None:
    assert stale_rejoin.run(seed)["requests"] > 0


def test_busy_writers_evict_their_own_reset_points_first(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(counter_resets, "BUCKETS", 2)
    group_commit = ManualReplica().replica.group_commit
    isolated, busy = ReplicaId(1), ReplicaId(2)

    def counter(writer: ReplicaId, last: int, total: int, reset: int, baseline_total: int) -> CounterEntry:
        return CounterEntry(
            None, (CounterShard(writer, last, total, Timestamp(1), reset, baseline_total),), None
        )

    records = counter_resets.CounterResets(group_commit)
    records.record(KEY, counter(isolated, 7, 1_000, 7, 1_000))
    for number in range(500):
        records.record(kv(f"{number}"), counter(busy, 7, 1, 7, 1))
    sizes = [len(group_commit.find_meta(f"{counter_resets.META_RESETS}{index}") or b"") for index in range(2)]
    assert sizes == [40 * counter_resets.RESETS_PER_BUCKET] * 2
    reloaded = counter_resets.CounterResets(group_commit)
    assert reloaded.apply(KEY, counter(isolated, 9, 1_001, 0, 0), None).shards[0].net_total == 1
    assert reloaded.apply(KEY, counter(isolated, 9, 3, 8, 0), None).shards[0].net_total == 3, (
        "a recreated counter"
    )
