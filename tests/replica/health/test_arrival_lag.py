"""The replication lag histogram counts writes, and no rewrites that an expiry causes."""

import pytest

from kvgossip.model.crdt.value import Value
from kvgossip.model.ids import Key, Kind, make_collection_key, make_element_key, make_key
from kvgossip.replica.writes.operations import Change, DropCollection, Increment, SetPolicy, Touch, Write
from tests.replica.manual_replica import WALL_MS, ManualReplica, kv, mv, roots, run, with_tuning
from tests.suites import cases

TUNING = with_tuning(expired_kept_ms=10_000, clock_drift_ms_max=5_000, exchange_interval_ms=1_000)
SOON_MS = WALL_MS + 26_000
ABSENCE_MS = 45_000
"""Long enough for a sweep of the values that expire at ``SOON_MS``."""
SET, MAP = make_collection_key(Kind.SET, b"s"), make_collection_key(Kind.MAP, b"m")
MEMBER, FIELD = make_element_key(SET, b"e"), make_element_key(MAP, b"e")


def expiring(key: Key, body: bytes = b"x") -> Write:
    return Write(key, Value(body, "", SOON_MS))


EXPIRING: dict[str, list[Change]] = {
    "kv": [expiring(kv("a"))],
    "renewed kv": [Write(kv("a"), Value(b"x")), Touch(kv("a"), SOON_MS)],
    "integer": [expiring(kv("a"), b"5")],
    "counter": [expiring(kv("a"), b"5"), Increment(kv("a"), 1)],
    "mv": [expiring(mv("a"))],
    "one of two siblings": [expiring(mv("a")), Write(mv("a"), Value(b"stays"))],
    "member": [expiring(MEMBER, b"")],
    "field": [expiring(FIELD)],
    "incremented field": [expiring(FIELD, b"5"), Increment(FIELD, 1)],
    "receipt": [expiring(make_key(Kind.IDEMPOTENCY, b"r"))],
    "history": [SetPolicy(kv("a"), 1_000, 10), Write(kv("a"), Value(b"x")), expiring(kv("a"))],
}
MISSED: dict[str, tuple[list[Change], Change]] = {
    "put": ([], Write(kv("a"), Value(b"y"))),
    "put over an expired value": (EXPIRING["kv"], Write(kv("a"), Value(b"y"))),
    "delete of an expired value": (EXPIRING["kv"], Write(kv("a"), None)),
    "put that has expired since": ([], expiring(kv("a"))),
    "renewal": (EXPIRING["kv"], Touch(kv("a"), SOON_MS + 10 * ABSENCE_MS)),
    "renewal that has expired since": (EXPIRING["kv"], Touch(kv("a"), SOON_MS + 1)),
    "increment": (EXPIRING["counter"], Increment(kv("a"), 1)),
    "delete of a counter": (EXPIRING["counter"], Write(kv("a"), None)),
    "TTL of a counter": ([Increment(kv("a"), 1)], Touch(kv("a"), SOON_MS)),
    "sibling": (EXPIRING["mv"], Write(mv("a"), Value(b"y"))),
    "delete of siblings": (EXPIRING["one of two siblings"], Write(mv("a"), None)),
    "delete of a field": (EXPIRING["field"], Write(FIELD, None)),
    "delete of a set": ([Write(MEMBER, Value(b"")), Touch(SET, SOON_MS)], DropCollection(SET)),
}


def lags_after_absence(received: list[Change], missed: list[Change]) -> list[int]:
    """Return the lags that a node reports when it returns. Its peer has swept in the meantime."""
    first = ManualReplica("n1", tuning=TUNING)
    second = ManualReplica("n2", seeds=("n1",), tuning=TUNING, start=2)
    run([first, second], 21_000)  # a node sweeps alone only after it has confirmed the cluster time
    for change in received:
        first.submit([change])
        run([first, second], 500)
    assert len(roots([first, second])) == 1
    assert bool(second.lags_ms) == bool(received)
    if missed:
        first.submit(missed)
    run([first], ABSENCE_MS)
    assert len(roots([first, second])) == 2, "the peer has nothing to send"
    second = second.crash_and_restart(start=3, wall_ms=first.now.wall_ms, seeds=("n1",))
    run([first, second], 3_000)
    assert len(roots([first, second])) == 1
    return second.lags_ms


@cases("name", EXPIRING, quick=2)
def test_an_expiry_is_not_replication_lag(name: str) -> None:
    assert lags_after_absence(EXPIRING[name], []) == []


@cases("name", MISSED, quick=2)
def test_a_late_write_counts_with_its_own_age(name: str) -> None:
    received, missed = MISSED[name]
    (lag_ms,) = lags_after_absence(received, [missed])
    assert ABSENCE_MS <= lag_ms <= ABSENCE_MS + 3_000


@pytest.mark.parametrize(
    ("collection", "change"),
    [(SET, Write(MEMBER, Value(b""))), (MAP, Write(FIELD, Value(b"x"))), (MAP, Increment(FIELD, 1))],
    ids=["set", "map", "map of counters"],
)
def test_the_expiry_of_a_whole_collection_is_not_replication_lag(
    collection: Key, change: Write | Increment, monkeypatch: pytest.MonkeyPatch
) -> None:
    """One node is slow to empty the collection, so the two exchange its element."""
    tuning = with_tuning(expired_kept_ms=10_000, frontier_interval_ms=1_200, exchange_interval_ms=1_000)
    first = ManualReplica("n1", tuning=tuning)
    slow = ManualReplica("n2", seeds=("n1",), tuning=tuning, start=2)
    nodes = [first, slow]
    scanner = slow.replica._components.tombstone_collector._scanner
    monkeypatch.setattr(scanner, "_step_elements", lambda scan, now: scanner._element_scans.popleft())
    monkeypatch.setattr(slow.replica.gc_coordinator, "_read_cleared_ms", lambda: 0)
    run(nodes, 2_000)
    first.begin(change)
    first.begin(Touch(collection, first.now.wall_ms + 500))
    run(nodes, 2_000)
    assert slow.replica.rows.get(change.key) is not None
    assert (first.lags_ms, len(slow.lags_ms)) == ([], 2)
    run(nodes, 60_000)
    assert [node.replica.rows.get(change.key) for node in nodes] == [None, None]
    assert (first.lags_ms, len(slow.lags_ms)) == ([], 2)
