"""A restored or forgotten node brings back neither a TTL that was removed nor a sum that was deleted."""

import pytest

from kvgossip.model.causality.dot import Dot
from kvgossip.model.causality.hlc import Stamp, stamp_at
from kvgossip.model.causality.node_clock import NodeClock
from kvgossip.model.crdt.counter import CounterEntry
from kvgossip.model.crdt.counter_shards import Part
from kvgossip.model.crdt.expiry import End
from kvgossip.model.crdt.value import Value
from kvgossip.model.gc.horizon import GcHorizon
from kvgossip.model.gc.resurrection import without_outdated_end
from kvgossip.model.ids import Key, ReplicaId
from kvgossip.node.gc import counter_resets as resets
from kvgossip.node.write_path.operations import Add, Drop, Touch, Write
from kvgossip.sim.datatypes import late_updates as late_news
from kvgossip.sim.datatypes import stale_rejoin as comebacks
from kvgossip.sim.datatypes.cluster import DOWN_MS, ThreeNodeCluster
from kvgossip.sim.datatypes.partition_cases import MAP, STR, X
from kvgossip.sim.datatypes.stale_rejoin import COLLECTED_MS
from tests.node.manual_replica import Hand, kv
from tests.suites import long

TTL_MS = 120_000


def shown(trio: ThreeNodeCluster, key: Key) -> list[bytes | None]:
    return [None if (value := trio.read(node, key)) is None else value.body for node in trio.nodes]


def come_back(trio: ThreeNodeCluster) -> None:
    trio.cut = frozenset()
    trio.advance(DOWN_MS)
    trio.heal()


@pytest.mark.long
@pytest.mark.parametrize("key", [STR, X])
def test_a_deleted_counter_does_not_come_back_with_its_old_sum(key: Key) -> None:
    trio = ThreeNodeCluster(1)
    one, two, away = trio.nodes
    trio.change(away, Add(key, 1_000))
    trio.cut_off_and_forget(away)
    trio.change(away, Add(key, 20))  # which the DELETE does not see
    trio.change(one, Write(key, None))
    trio.advance(COLLECTED_MS)
    for node in (one, two):
        assert node.replica.get(key) is None, "the tombstone is kept"
        trio.restore(node, node.store)  # a restart
    trio.change(away, Add(key, 1))
    come_back(trio)
    assert shown(trio, key) == [b"21"] * 3


@pytest.mark.long
@pytest.mark.parametrize("key", [STR, X])
@pytest.mark.parametrize("added", [0, 1])
def test_a_deleted_sum_stays_deleted_if_an_older_copy_comes_back_first(key: Key, added: int) -> None:
    trio = ThreeNodeCluster(1)
    one, restored, away = trio.nodes
    trio.change(away, Add(key, 1_000))
    trio.heal()
    backup = restored.store.copy()
    trio.change(away, Add(key, 200))
    trio.cut_off_and_forget(away)
    trio.change(one, Write(key, None))
    trio.advance(COLLECTED_MS)
    assert one.replica.get(key) is None, "the tombstone is kept"
    trio.cut = frozenset((restored,))
    trio.restore(restored, backup)
    trio.change(restored, Add(key, 30))
    trio.cut = frozenset((away,))
    trio.advance(DOWN_MS)
    assert trio.read(one, key) == trio.read(restored, key) is not None
    if added:
        trio.change(away, Add(key, added))
    come_back(trio)
    assert shown(trio, key) == [b"%d" % (30 + added)] * 3


@pytest.mark.long
@pytest.mark.parametrize("is_forgotten", [False, True])
def test_a_writer_does_not_continue_from_an_older_copy_of_its_deleted_sum(is_forgotten: bool) -> None:
    trio = ThreeNodeCluster(1)
    one, restored, writer = trio.nodes
    trio.change(writer, Add(STR, 1_000))
    trio.heal()
    backup = restored.store.copy()
    trio.change(writer, Add(STR, 200))
    trio.heal()
    if is_forgotten:  # then it never holds the tombstone, and has no reset record
        trio.cut_off_and_forget(writer)
    trio.change(one, Write(STR, None))
    trio.advance(COLLECTED_MS)
    come_back(trio)
    trio.cut = frozenset((restored,))
    trio.restore(restored, backup)
    trio.change(restored, Add(STR, 30))
    trio.cut = frozenset((one,))
    trio.advance(DOWN_MS)
    assert shown(trio, STR) == [None, b"30", b"30"]
    trio.change(writer, Add(STR, 1))
    come_back(trio)
    assert shown(trio, STR) == [b"31"] * 3


@pytest.mark.long
@pytest.mark.parametrize("is_past", [False, long(True)])
@pytest.mark.parametrize("is_deleted", [False, True])
def test_a_restored_node_does_not_bring_back_a_ttl(is_deleted: bool, is_past: bool) -> None:
    trio = ThreeNodeCluster(1)
    one, _, restored = trio.nodes
    for key, whole in ((STR, STR), (X, MAP)):
        trio.change(one, Add(key, 5))
        trio.change(one, Touch(whole, trio.wall_ms(one) + TTL_MS))
    trio.heal()
    backup = restored.store.copy()
    for change in (Write(STR, None), Drop(MAP)) if is_deleted else (Touch(STR, 0), Touch(MAP, 0)):
        trio.change(one, change)
    trio.advance(COLLECTED_MS)
    assert one.replica.get(MAP) is None
    for key in (STR, X) if is_deleted else ():
        trio.change(one, Add(key, 5))
    trio.change(one, Write(kv("keeps frontiers coming"), Value(b"", "", trio.wall_ms(one) + TTL_MS)))
    trio.advance(is_past * (TTL_MS + COLLECTED_MS))
    trio.restore(restored, backup)
    come_back(trio)
    trio.advance(TTL_MS)
    assert shown(trio, STR) == shown(trio, X) == [b"5"] * 3


@pytest.mark.long
@pytest.mark.parametrize("seed", [0, len(late_news.CASES)])
def test_what_a_forgotten_node_holds_still_ends_with_a_ttl_that_nobody_removed(seed: int) -> None:
    late_news.ended_while_forgotten(seed)


@pytest.mark.long
def test_what_a_forgotten_node_wrote_outlasts_a_ttl_that_was_removed() -> None:
    late_news.kept_while_forgotten(0)


def test_a_member_that_has_not_collected_a_counter_yet_does_not_give_its_ttl_to_the_next() -> None:
    old = End(Dot(ReplicaId(1), 1), stamp_at(1_000), 90_000, Stamp(0))
    frontier = GcHorizon(2, NodeClock().with_dots([old.dot]), stamp_at(2_000))
    anew = CounterEntry(None, (Part(ReplicaId(2), 1, 5, stamp_at(3_000), 0, 0),), None)
    theirs = anew.merge(CounterEntry(None, (), old))
    assert theirs.live(90_000) is None
    assert theirs.merge(without_outdated_end(anew, theirs, frontier)).live(90_000) == anew.live(90_000)
    assert without_outdated_end(anew, theirs, GcHorizon(2)) is theirs, "an end that is news counts"


@pytest.mark.long
@pytest.mark.parametrize("seed", [0, *map(long, range(1, 8))])
def test_the_cluster_answers_as_one_server_after_a_comeback(seed: int) -> None:
    assert comebacks.run(seed)


def test_busy_writers_displace_their_own_reset_records_first(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(resets, "BUCKETS", 2)
    staging = Hand().replica._staging
    away, busy = ReplicaId(1), ReplicaId(2)

    def counter(writer: ReplicaId, last: int, total: int, reset: int, reset_total: int) -> CounterEntry:
        return CounterEntry(None, (Part(writer, last, total, Stamp(1), reset, reset_total),), None)

    records = resets.CounterResets(staging)
    records.note(STR, counter(away, 7, 1_000, 7, 1_000))
    for number in range(500):
        records.note(kv(f"{number}"), counter(busy, 7, 1, 7, 1))
    sizes = [len(staging.find_meta(f"{resets.META_RESETS}{index}") or b"") for index in range(2)]
    assert sizes == [40 * resets.BUCKET_READINGS] * 2
    read_again = resets.CounterResets(staging)
    assert read_again.applied(STR, counter(away, 9, 1_001, 0, 0), None).parts[0].worth == 1
    assert read_again.applied(STR, counter(away, 9, 3, 8, 0), None).parts[0].worth == 3, "a later life"
