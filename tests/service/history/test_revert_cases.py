"""Reverts after changes of the TTL, repeated writes, merges and garbage collection."""

import pytest

from kvgossip.model.crdt.value import Value
from kvgossip.model.ids import Kind, make_collection_key, make_element_key
from kvgossip.replica.writes.operations import Increment, Touch, Write
from tests.replica.history.recorded import HOUR_MS, apply, cluster, set_policy, stored_records, version_states
from tests.replica.manual_replica import ManualReplica, kv, mv, run
from tests.service.history.manual_revert import FAST_GC, GC_MS, moment, revert_all
from tests.suites import cases

KEY = kv("a")


@pytest.fixture
def node():
    return cluster(1, FAST_GC, versions=5)[0]


def put(node, body, ttl_ms=0):
    apply(node, Write(KEY, Value(body, "", ttl_ms and node.now.wall_ms + ttl_ms)))


def touch(node, ttl_ms):
    apply(node, Touch(KEY, ttl_ms and node.now.wall_ms + ttl_ms))


@pytest.mark.parametrize("is_counter", [False, True])
@cases(
    ("ttl_ms", "mistake_ms"),
    [(0, 1_000), (HOUR_MS, 1_000), (HOUR_MS, 0), (HOUR_MS, 2 * HOUR_MS), (HOUR_MS, HOUR_MS + 60_000)],
    ci=1,
)
def test_a_mistaken_ttl_is_undone(node, ttl_ms, mistake_ms, is_counter):
    put(node, b"1", ttl_ms)
    if is_counter:
        apply(node, Increment(KEY, 4))
    at_ms = moment([node])
    value = node.replica.rows.get(KEY).live(at_ms)
    touch(node, mistake_ms)
    run([node], GC_MS)
    assert revert_all(node, at_ms) == ({KEY: "restore"}, set())
    assert node.replica.rows.get(KEY).live(node.now.wall_ms) == value


@pytest.mark.parametrize("downtime_ms", [2_100, GC_MS])
def test_a_key_that_renewals_had_kept_alive_is_not_deleted(node, downtime_ms):
    put(node, b"up", 2_000)
    for _ in range(8):
        run([node], 1_000)
        at_ms = moment([node])
        touch(node, 2_000)
    assert (len(stored_records(node, KEY)), revert_all(node, at_ms)) == (1, ({}, set()))
    run([node], downtime_ms)
    put(node, b"up", HOUR_MS)
    assert revert_all(node, at_ms) == ({KEY: "expired"}, set())
    assert node.bodies(KEY) == [b"up"]


@pytest.mark.parametrize("ttl_ms", [0, 60_000])
def test_identical_writes_evict_nothing_and_take_bounded_space(node, ttl_ms):
    put(node, b"good")
    times_ms = []
    for _ in range(40):
        times_ms.append(moment([node]))
        put(node, b"bad", ttl_ms)
    run([node], 1_000)
    assert len(stored_records(node, KEY)) == 5 + 2
    for at_ms, body in ((times_ms[0], b"good"), (times_ms[20], b"bad")):
        assert revert_all(node, at_ms) == ({KEY: "restore"}, set())
        assert node.bodies(KEY) == [body]


def test_a_series_of_identical_writes_can_outlast_the_retention_period(node):
    set_policy(node, keep_ms=10_000, versions=3)
    for _ in range(20):
        put(node, b"good")
        run([node], 1_000)
    put(node, b"bad")
    assert revert_all(node, node.now.wall_ms - 8_000) == ({KEY: "restore"}, set())
    assert node.bodies(KEY) == [b"good"]


@pytest.mark.parametrize(("key", "body"), [(KEY, b"wrong"), (KEY, None), (mv("a"), None)])
def test_a_merge_saves_the_value_that_a_node_without_the_policy_replaced(key, body):
    n1, n2 = nodes = [ManualReplica("n0"), ManualReplica("n1", seeds=["n0"])]
    n1.write(key, b"production")
    run(nodes, 3_000)
    set_policy(n1, key[:1])
    at_ms = n1.now.wall_ms
    run(nodes, 10, partitioned=nodes)
    n2.write(key, body)
    run(nodes, 12_000)
    assert revert_all(n2, at_ms, key[0]) == ({key: "restore"}, set())
    assert n2.bodies(key) == [b"production"]


def test_a_touch_does_not_make_the_loser_of_a_conflict_current():
    n1, n2 = nodes = cluster()
    put(n1, b"loser")
    run(nodes, 10, partitioned=nodes)
    put(n2, b"winner")
    run(nodes, 10, partitioned=nodes)
    touch(n1, HOUR_MS)
    run(nodes, 12_000)
    assert version_states(n1, KEY) == [(b"loser", "replaced"), (b"winner", "current"), (b"loser", "lost")]
    at_ms = moment(nodes)
    put(n1, b"mistake")
    revert_all(n1, at_ms)
    assert n1.bodies(KEY) == [b"winner"]


def test_deleted_data_without_history_is_named_after_its_tombstones_are_gone(node):
    collections = [make_collection_key(kind, b"c") for kind in (Kind.SET, Kind.MAP)]
    keys = [mv("doc"), *(make_element_key(collection, b"e") for collection in collections)]
    for key in keys:
        node.write(key, b"")
    before_ms = moment([node])
    for key in keys:
        node.write(key, None)
    after_ms = moment([node])
    run([node], GC_MS)
    assert [node.replica.rows.get(key) for key in keys] == [None] * 3
    assert revert_all(node, before_ms) == ({}, {mv("doc"), *collections})
    assert revert_all(node, after_ms) == ({}, set())


def test_a_key_that_was_deleted_on_a_full_disk_is_named_after_gc(node):
    put(node, b"1")
    at_ms = moment([node])
    node.store.full_reason = "no room"
    node.write(KEY, None)
    run([node], GC_MS)
    node.store.full_reason = None
    assert revert_all(node, at_ms) == ({KEY: "not-reached"}, set())


@pytest.mark.parametrize("key", [KEY, mv("a")])
@pytest.mark.parametrize("cause", ["history-off", "disk-full"])
def test_a_value_whose_delete_was_not_recorded_is_not_revived(node, key, cause):
    set_policy(node, key[:1])
    node.write(key, b"revoked")
    if cause == "history-off":
        set_policy(node, key[:1], keep_ms=0)
    else:
        node.store.full_reason = "no room"
    node.write(key, None)
    run([node], GC_MS)
    node.store.full_reason = None
    run([node], GC_MS)
    set_policy(node, key[:1])
    at_ms = moment([node])
    node.write(key, b"new")
    assert revert_all(node, at_ms, key[0]) == ({key: "not-reached"}, set())
    assert node.bodies(key) == [b"new"]


def test_raising_the_limit_does_not_hide_that_a_sibling_was_trimmed(node):
    key = mv("a")
    set_policy(node, key[:1], versions=2)
    context = apply(node, Write(key, Value(b"trimmed"))).context
    node.write(key, b"kept")
    at_ms = moment([node])
    for number in range(6):
        context = apply(node, Write(key, Value(b"%d" % number), context)).context
    run([node], 1_000)
    assert b"kept" in node.bodies(key)
    set_policy(node, key[:1], versions=100)
    assert revert_all(node, at_ms, Kind.MV) == ({key: "not-reached"}, set())


@pytest.mark.parametrize("key", [KEY, mv("a")])
def test_raising_the_limit_does_not_make_a_recreated_key_look_new(node, key):
    set_policy(node, key[:1])
    node.write(key, b"trimmed")
    at_ms = moment([node])
    node.write(key, None)
    run([node], GC_MS)
    node.write(key, b"recreated")
    set_policy(node, key[:1], versions=1)
    run([node], GC_MS)
    assert len(stored_records(node, key)) == 1
    set_policy(node, key[:1], versions=100)
    assert revert_all(node, at_ms, key[0]) == ({key: "not-reached"}, set())


@pytest.mark.parametrize("pause_ms", [1, GC_MS])
@pytest.mark.parametrize("increment_count", [1, 3])
def test_a_counter_that_was_created_and_deleted_since_needs_no_revert(node, increment_count, pause_ms):
    times_ms = []
    for _ in range(2):
        set_policy(node, versions=100)
        times_ms.append(moment([node]))
        for _ in range(increment_count):
            apply(node, Increment(KEY, 1))
        node.write(KEY, None)
        run([node], pause_ms)
    assert [revert_all(node, at_ms) for at_ms in times_ms] == [({}, set())] * 2


@pytest.mark.parametrize("is_partitioned", [False, True])
def test_a_deleted_counter_that_existed_at_the_time_is_named(is_partitioned):
    n1, n2 = nodes = cluster()
    apply(n1, Increment(KEY, 1))
    at_ms = n1.now.wall_ms
    run(nodes, 500, partitioned=nodes if is_partitioned else ())
    apply(n2, Increment(KEY, 1))
    run(nodes, 12_000)
    assert version_states(n1, KEY)[0] == (b"2", "current")
    n1.write(KEY, None)
    assert revert_all(n1, at_ms) == ({KEY: "incremented"}, set())


def test_an_increment_that_a_later_put_had_not_seen_is_not_dropped():
    n1, n2 = nodes = cluster()
    put(n1, b"10")
    run(nodes, 500)
    apply(n2, Increment(KEY, 1))
    at_ms = n2.now.wall_ms
    run(nodes, 10, partitioned=nodes)
    put(n1, b"50")
    run(nodes, 12_000)
    assert revert_all(n1, at_ms) == ({KEY: "incremented"}, set())


def touch_without_the_policy(nodes, key, ttl_ms):
    """Change a TTL on a node that has not heard that history is on. Return a time just before the change."""
    n1, n2 = nodes
    run(nodes, 3_000)
    set_policy(n1)
    at_ms = n1.now.wall_ms
    run(nodes, 10, partitioned=nodes)
    apply(n2, Touch(key, ttl_ms and n2.now.wall_ms + ttl_ms))
    run(nodes, 12_000)
    return at_ms


@cases(
    ("mistake_ms", "is_counter"),
    [(1_000, False), (60_000, False), (0, False), (60_000, True), (0, True)],
    quick=2,
)
def test_a_ttl_that_a_node_without_the_policy_changed_is_named(mistake_ms, is_counter):
    n1, _ = nodes = [ManualReplica("n0"), ManualReplica("n1", seeds=["n0"])]
    put(n1, b"1", HOUR_MS)
    if is_counter:
        apply(n1, Increment(KEY, 1))
    at_ms = touch_without_the_policy(nodes, KEY, mistake_ms)
    assert revert_all(n1, at_ms) == ({KEY: "not-reached"}, set())


@pytest.mark.parametrize("is_put_first", [False, True])
@cases(("ttl_ms", "mistake_ms"), [(HOUR_MS, 0), (HOUR_MS, 60_000), (0, 60_000)], ci=1)
def test_an_unrecorded_change_of_a_ttl_that_no_put_had_set_is_named(ttl_ms, mistake_ms, is_put_first):
    n1, _ = nodes = [ManualReplica("n0"), ManualReplica("n1", seeds=["n0"])]
    if is_put_first:
        put(n1, b"1")
    apply(n1, Increment(KEY, 1))
    touch(n1, ttl_ms)
    at_ms = touch_without_the_policy(nodes, KEY, mistake_ms)
    assert revert_all(n1, at_ms) == ({KEY: "not-reached"}, set())


def test_an_unrecorded_removal_of_a_ttl_that_was_added_to_a_plain_value_is_named():
    n1, _ = nodes = [ManualReplica("n0"), ManualReplica("n1", seeds=["n0"])]
    put(n1, b"text")
    touch(n1, HOUR_MS)
    at_ms = touch_without_the_policy(nodes, KEY, 0)
    assert revert_all(n1, at_ms) == ({KEY: "not-reached"}, set())


@pytest.mark.parametrize("is_counter", [False, True])
def test_clearing_a_ttl_that_an_old_value_never_had_does_not_block_a_revert(is_counter):
    node = ManualReplica()
    apply(node, Increment(KEY, 1) if is_counter else Write(KEY, Value(b"1")))
    run([node], 1_000)
    set_policy(node)
    at_ms = moment([node])
    for _ in range(3):
        touch(node, 0)
    assert len(stored_records(node, KEY)) == 1 + is_counter
    put(node, b"2")
    assert revert_all(node, at_ms) == ({KEY: "restore"}, set())
    assert node.bodies(KEY) == [b"1"]


@pytest.mark.parametrize("kind", [Kind.SET, Kind.MAP])
def test_a_set_or_map_whose_ttl_was_removed_is_named(kind):
    n1, _ = nodes = [ManualReplica("n0"), ManualReplica("n1", seeds=["n0"])]
    collection = make_collection_key(kind, b"c")
    n1.write(make_element_key(collection, b"e"), b"")
    apply(n1, Touch(collection, n1.now.wall_ms + HOUR_MS))
    at_ms = touch_without_the_policy(nodes, collection, 0)
    assert revert_all(n1, at_ms) == ({}, {collection})
