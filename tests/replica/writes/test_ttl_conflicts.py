"""TTLs of counters, sets and maps across a partition and under clock skew."""

import pytest

from kvgossip.model.crdt.entry import has_ttl_history
from kvgossip.model.crdt.value import Value
from kvgossip.model.ids import element_bounds
from kvgossip.model.tokens.watch_token import decode_token, encode_token
from kvgossip.replica.watches.resume import RESET_EXPIRY_UNDONE
from kvgossip.replica.watches.target import WatchTarget
from kvgossip.replica.writes.operations import Increment, Touch, Write
from tests.replica.manual_replica import SECRET, kv
from tests.replica.writes.ttl_pair import COUNTER, GC_MS, LONG_MS, MAP, SHORT_MS, TtlPair, X, Y, Z
from tests.simulation.datatypes.cluster import DOWN_MS, ThreeNodeCluster
from tests.suites import cases

FIELDS, _ = element_bounds(MAP)


def missed_renewal(first=X, second=Y, ttl_ms=LONG_MS):
    """Return a pair in which node A has renewed the TTL, and node B has seen the old one run out."""
    pair = TtlPair()
    pair.add(pair.b, first, 100, ttl_ms=SHORT_MS)
    pair.cut()
    pair.add(pair.a, second, 10, ttl_ms=ttl_ms)
    pair.advance(SHORT_MS)
    assert pair.read(pair.b, first) is None
    return pair


@cases("ttl_ms", [LONG_MS, 0], quick=1)
def test_renewal_keeps_the_elements_that_expired_on_another_node(ttl_ms):
    pair = missed_renewal(ttl_ms=ttl_ms)
    pair.add(pair.b, Z, ttl_ms=LONG_MS)
    assert pair.healed(X, Y, Z) == ["100", "10", "1"]
    pair.advance(GC_MS)
    assert pair.healed(X, Y, Z) == ["100", "10", "1"]


@pytest.mark.parametrize("key", [COUNTER, X])
def test_renewal_keeps_the_increments_that_expired_on_another_node(key):
    pair = missed_renewal(key, key)
    pair.add(pair.b, key, ttl_ms=LONG_MS)
    assert pair.read_text(pair.b, key) == "1"
    assert pair.healed(key) == ["111"]


def test_expired_total_stays_gone_after_the_expiry_row_is_collected():
    pair = TtlPair()
    pair.add(pair.a, X, 100, ttl_ms=SHORT_MS)
    pair.advance(SHORT_MS)
    pair.add(pair.a, X)
    pair.advance(GC_MS)
    assert pair.b.replica.rows.get(MAP) is None
    assert pair.healed(X) == ["1"]


def test_ttl_set_after_an_unseen_expiry_revives_nothing_and_watches_are_told():
    pair = TtlPair()
    pair.add(pair.a, X)
    pair.cut()
    pair.add(pair.a, Y, ttl_ms=SHORT_MS)
    pair.advance(SHORT_MS)
    pair.add(pair.b, Z, ttl_ms=LONG_MS)
    watch = pair.watch(WatchTarget((FIELDS,), collection=MAP))
    pair.steps(watch)
    assert pair.healed(X, Y, Z) == [None, None, "1"]
    assert MAP in [
        change.key for step in pair.steps(watch) for change in step.changes if change.is_caused_by_expiry
    ]


def test_renewal_does_not_revive_what_was_deleted_after_it_expired():
    pair = missed_renewal()
    pair.change(pair.b, Write(X, None))
    assert pair.healed(X, Y) == [None, "10"]
    pair = missed_renewal()
    pair.delete_range(pair.b, FIELDS)
    assert pair.healed(X, Y) == [None, None]


def test_deleting_a_map_with_a_ttl_resets_its_counters():
    pair = TtlPair()
    pair.add(pair.a, X, 50, ttl_ms=LONG_MS)
    pair.cut()
    pair.delete_range(pair.b, FIELDS)
    pair.advance(10)
    pair.add(pair.a, X)
    assert pair.healed(X) == ["1"]


def test_counter_recreated_after_a_delete_does_not_get_the_old_ttl_from_another_node():
    pair = TtlPair()
    pair.change(pair.a, Write(COUNTER, Value(b"100", "", pair.wall_ms(pair.a) + 2 * SHORT_MS)))
    pair.cut()
    pair.change(pair.a, Write(COUNTER, None))
    pair.add(pair.a, COUNTER, 10)
    pair.add(pair.b, COUNTER)
    pair.advance(2 * SHORT_MS)
    assert pair.healed(COUNTER) == ["11"]


def test_ttl_of_a_put_also_ends_concurrent_increments():
    pair = TtlPair()
    pair.cut()
    pair.add(pair.a, COUNTER)
    pair.change(pair.b, Write(COUNTER, Value(b"10", "", pair.wall_ms(pair.b) + SHORT_MS)))
    assert pair.healed(COUNTER) == ["11"]
    pair.advance(SHORT_MS)
    assert pair.healed(COUNTER) == [None]
    pair.advance(GC_MS)
    assert pair.b.replica.rows.get(COUNTER) is None


@pytest.mark.slow
@pytest.mark.parametrize("key", [COUNTER, X])
def test_windows_end_on_time_although_another_clock_is_ahead(key):
    pair, window_count = TtlPair(skew_ms=250), 0
    for _ in range(120):
        pair.change(pair.b, Write(kv("unrelated"), Value(b"x")))
        pair.advance(90)
        is_new = pair.read(pair.a, key) is None
        window_count += is_new
        pair.add(pair.a, key, ttl_ms=2_000 if is_new else None)
    assert window_count == 6


@pytest.mark.parametrize("resumes", [False, True])
def test_watch_resends_elements_whose_expiry_was_undone(resumes):
    pair, target = missed_renewal(), WatchTarget((FIELDS,), collection=MAP)
    watch = pair.watch(target)
    token = encode_token(SECRET, pair.steps(watch)[-1].token, pair.b.replica.horizon_state.effective)
    pair.heal()
    if resumes:
        watch = pair.watch(target, decode_token(SECRET, token, pair.b.replica.watches.base_clocks.find))
    steps = pair.steps(watch)
    assert [change.key for step in steps for change in step.changes] == [X, Y]
    assert steps[0].reset_reason == RESET_EXPIRY_UNDONE


def test_watch_reports_a_counter_that_a_touch_has_revived():
    pair = TtlPair()
    pair.add(pair.a, COUNTER, ttl_ms=SHORT_MS)
    pair.cut()
    pair.change(pair.a, Touch(COUNTER, 0))
    pair.advance(SHORT_MS)
    watch = pair.watch(WatchTarget((COUNTER,), is_key=True))
    pair.steps(watch)
    pair.heal()
    assert [change.key for step in pair.steps(watch) for change in step.changes] == [COUNTER]


@pytest.mark.slow
@pytest.mark.parametrize("is_set_on_forgotten_node", [False, True])
def test_cleared_ttl_of_a_forgotten_node_does_not_open_a_gap_before_a_later_ttl(is_set_on_forgotten_node):
    pair = TtlPair()
    pair.add(pair.a, X, ttl_ms=2 * DOWN_MS)
    pair.isolate_and_forget(pair.b)
    pair.add(pair.a, Y, ttl_ms=0)
    pair.advance(GC_MS)
    assert pair.a.replica.rows.get(MAP) is None
    pair.add(pair.b if is_set_on_forgotten_node else pair.a, Z, ttl_ms=LONG_MS)
    pair.isolated = frozenset()
    pair.advance(DOWN_MS)
    assert pair.healed(X, Y, Z) == ["1", "1", "1"]


@pytest.mark.parametrize("node_count", [1, 2])
def test_even_a_lone_node_writes_ttl_history(node_count):
    cluster = ThreeNodeCluster(1, skews_ms=[0] * node_count)
    writer = cluster.nodes[0]
    cluster.change(writer, Increment(COUNTER, 1, cluster.wall_ms(writer) + LONG_MS))
    cluster.heal()
    for node in cluster.nodes:
        assert has_ttl_history(node.replica.rows.get(COUNTER))


@pytest.mark.slow
def test_increment_expires_with_a_concurrent_put_that_was_already_swept():
    cluster = ThreeNodeCluster(1)  # a node sweeps only while a peer confirms its clock
    a, b, _ = cluster.nodes
    cluster.isolated = frozenset([b])
    cluster.change(a, Write(COUNTER, Value(b"5", "", cluster.wall_ms(a) + SHORT_MS)))
    cluster.change(b, Increment(COUNTER, 1))
    cluster.advance(GC_MS)
    assert a.replica.rows.get(COUNTER).is_tombstone
    cluster.heal()
    assert cluster.read(b, COUNTER) is None
    cluster.advance(GC_MS)
    assert all(node.replica.rows.get(COUNTER) is None for node in cluster.nodes)
