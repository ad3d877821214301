"""A node that is far behind is sent what its node clock lacks, and the Merkle comparison does the rest."""

from collections.abc import Callable
from dataclasses import replace
from random import Random

import pytest

from kvgossip.config import Mechanism, Tuning
from kvgossip.model.ids import Key
from kvgossip.replica.interface.effects import Send
from kvgossip.wire import codec, messages
from tests.replica.manual_replica import ManualReplica, kv, mv, roots, run, write_keys

ROW_COUNT = 2_000
DOTS_MIN = 64
TUNING = Tuning(mechanism=Mechanism.ANTI_ENTROPY, exchange_interval_ms=3_600_000, batch_rows_max=32)
KEYS = [kv(f"k{number:04}") for number in range(ROW_COUNT)]
in_both_roles = pytest.mark.parametrize("is_pull", [True, False], ids=["pull", "push"])


class Pair:
    """Two nodes with the same rows, which sync only on request."""

    def __init__(self, tuning: Tuning = TUNING) -> None:
        self.ahead = ManualReplica("n1", tuning=tuning, delta_dots_min=DOTS_MIN)
        write_keys(self.ahead, KEYS, b"old")
        self.behind = ManualReplica("n2", seeds=("n1",), start=2, tuning=tuning, delta_dots_min=DOTS_MIN)
        self.nodes = [self.ahead, self.behind]
        self.sent: list[messages.Message] = []
        self.run(8_000)
        self.assert_converged()
        assert not self.count(messages.DeltaOpen), "an empty node needs no delta"
        self.sent = []

    def run(self, ms: int, drops: Callable[[messages.Message], bool] = lambda _: False) -> None:
        def record(send: Send) -> bool:
            self.sent.append(codec.decode(send.data))
            return drops(self.sent[-1])

        run(self.nodes, ms, drops=record)

    def open(self, *, is_pull: bool) -> ManualReplica:
        initiator = self.behind if is_pull else self.ahead
        initiator.request_anti_entropy()
        return initiator

    def repair(self, *, is_pull: bool = True) -> None:
        self.open(is_pull=is_pull)
        self.run(2_000)
        self.assert_converged()

    def interrupt(self, *, is_pull: bool, entry_count: int) -> None:
        exchanges = self.open(is_pull=is_pull).replica.exchanges
        while len(self.keys_sent(is_delta=True)) < entry_count:
            self.run(1)
        exchanges.scheduler.abort_current()
        self.run(600, drops=lambda message: isinstance(message, messages.ExchangeOpen))

    def count(self, message_type: type) -> int:
        return sum(isinstance(message, message_type) for message in self.sent)

    def keys_sent(self, *, is_delta: bool) -> list[Key]:
        return [
            entry.key
            for message in self.sent
            if bool(getattr(message, "delta_after", b"")) == is_delta
            for entry in getattr(message, "entries", ())
        ]

    def assert_converged(self) -> None:
        assert len(roots(self.nodes)) == 1
        first, second = (node.replica.group_commit.committed_clock for node in self.nodes)
        assert first == second
        for node in self.nodes:
            node.replica.group_commit.check_invariants()
            node.store.check_invariants()


def sample(count: int) -> list[Key]:
    return Random(1).sample(KEYS, count)


@in_both_roles
def test_direction_that_is_too_small_for_a_scan_is_found_in_the_journals(is_pull: bool) -> None:
    pair, changed = Pair(), sample(300 + DOTS_MIN // 2)
    write_keys(pair.ahead, changed[:300], b"new")
    write_keys(pair.behind, changed[300:], b"new")
    pair.repair(is_pull=is_pull)
    assert sorted(pair.keys_sent(is_delta=False)) == sorted(changed[300:])
    assert sum(isinstance(sent, messages.Compare) and not sent.sums for sent in pair.sent) == 1


@in_both_roles
def test_missing_writes_arrive_once_in_key_order_and_count_as_anti_entropy(is_pull: bool) -> None:
    pair, changed = Pair(), [*sample(300), kv("new"), mv("new")]
    write_keys(pair.ahead, changed, b"new")
    write_keys(pair.ahead, changed[:10], None)
    before = pair.behind.replica.status().counters["entries_by_exchange"]
    pair.repair(is_pull=is_pull)
    assert pair.keys_sent(is_delta=True) == sorted(changed)
    assert (pair.keys_sent(is_delta=False), pair.count(messages.Compare)) == ([], 1)
    assert pair.behind.replica.status().counters["entries_by_exchange"] == before + len(changed)


def test_both_nodes_may_be_far_behind() -> None:
    pair, changed = Pair(), sample(400)
    write_keys(pair.ahead, changed[:200], b"a")
    write_keys(pair.behind, changed[200:], b"b")
    pair.repair()
    assert sorted(pair.keys_sent(is_delta=True)) == sorted(changed)


@pytest.mark.slow
def test_pull_of_versions_that_lose_is_given_up() -> None:
    pair = Pair()
    write_keys(pair.ahead, KEYS, b"earlier")
    pair.run(10)
    write_keys(pair.behind, KEYS, b"later")
    pair.repair()
    assert 0 < len(pair.keys_sent(is_delta=True)) < ROW_COUNT // 4


@pytest.mark.parametrize("rewrite_count", [1, 100])
def test_few_changed_keys_are_found_by_comparison_however_often_they_were_written(rewrite_count: int) -> None:
    pair = Pair()
    write_keys(pair.ahead, sample(6) * rewrite_count, b"new")
    pair.repair()
    assert pair.keys_sent(is_delta=True) == []


def test_small_repair_asks_for_no_delta() -> None:
    pair = Pair()
    write_keys(pair.ahead, sample(3), b"new")
    pair.repair()
    assert not pair.count(messages.DeltaOpen)


@in_both_roles
def test_large_entry_is_left_to_the_comparison(is_pull: bool) -> None:
    pair = Pair()
    write_keys(pair.ahead, sample(300), b"new")
    write_keys(pair.ahead, [kv("large")], bytes(TUNING.inline_bytes_max))
    pair.repair(is_pull=is_pull)
    assert len(pair.keys_sent(is_delta=True)) == 300


def test_lost_response_is_left_to_the_comparison() -> None:
    pair = Pair()
    write_keys(pair.ahead, sample(300), b"new")
    pair.open(is_pull=True)
    pair.run(9_000, drops=lambda sent: isinstance(sent, messages.Fetched) and pair.count(type(sent)) == 2)
    pair.assert_converged()
    assert 0 < len(pair.keys_sent(is_delta=False)) <= TUNING.batch_rows_max


@pytest.mark.slow
@in_both_roles
@pytest.mark.parametrize("resumes_as_pull", [True, False])
def test_interrupted_transfer_resumes_after_the_last_committed_key(
    is_pull: bool, resumes_as_pull: bool
) -> None:
    pair = Pair()
    write_keys(pair.ahead, sample(ROW_COUNT), b"new")
    pair.interrupt(is_pull=is_pull, entry_count=ROW_COUNT // 2)
    assert not pair.behind.replica.group_commit.is_clock_complete
    missing = [key for key in KEYS if pair.behind.bodies(key) == [b"old"]]
    pair.sent = []
    pair.run(5_000)
    pair.repair(is_pull=resumes_as_pull)
    assert pair.keys_sent(is_delta=True) == missing != []


def test_receiver_that_restarts_midway_is_not_sent_its_rows_again() -> None:
    pair = Pair()
    write_keys(pair.ahead, sample(ROW_COUNT), b"new")
    pair.interrupt(is_pull=True, entry_count=ROW_COUNT // 2)
    missing = [key for key in KEYS if pair.behind.bodies(key) == [b"old"]]
    store, ms = pair.behind.store.reopen(), pair.behind.ms
    pair.behind = ManualReplica("n2", store=store, start=3, tuning=TUNING, ms=ms, delta_dots_min=DOTS_MIN)
    pair.nodes, pair.sent = [pair.ahead, pair.behind], []
    pair.run(8_000)
    pair.repair()
    assert sorted(pair.keys_sent(is_delta=True) + pair.keys_sent(is_delta=False)) == missing


@pytest.mark.slow
@in_both_roles
def test_bandwidth_limit_holds_and_the_lag_shows_what_remains(is_pull: bool) -> None:
    pair, bytes_per_s = Pair(replace(TUNING, repair_bytes_per_s=100_000)), 100_000
    write_keys(pair.ahead, sample(1_000), bytes(1_000))
    pair.run(4_000)  # the writes become overdue
    pair.open(is_pull=is_pull)
    for _ in range(4):
        pair.behind.replica.lag.sample(pair.behind.now)
        pair.run(1_000)
    sent_count = len(pair.keys_sent(is_delta=True))
    assert 2 * bytes_per_s < sent_count * 1_000 < 6 * bytes_per_s
    lag = pair.behind.replica.lag.read(pair.behind.ms)
    assert lag is not None
    assert lag.missing_entries == pytest.approx(1_000 - sent_count, abs=64)
    pair.run(12_000)
    pair.assert_converged()


@pytest.mark.slow
@in_both_roles
def test_disk_that_fills_up_ends_the_transfer_and_adopts_no_clock(is_pull: bool) -> None:
    pair = Pair()
    write_keys(pair.ahead, KEYS, b"new")
    clock = pair.behind.replica.group_commit.committed_clock
    pair.behind.store.full_reason = "full"
    pair.open(is_pull=is_pull)
    pair.run(30)
    assert len(pair.keys_sent(is_delta=True)) < ROW_COUNT // 4
    pair.run(500)
    assert pair.behind.replica.group_commit.committed_clock == clock


@pytest.mark.slow
def test_node_that_has_missed_a_gc_horizon_pulls_a_delta_and_drops_its_deleted_rows() -> None:
    pair = Pair()
    pair.behind.replica.leave(pair.behind.now, will_return=True)
    pair.run(2_000)
    changed = sample(300)
    write_keys(pair.ahead, changed[20:], b"new")
    for key in changed[:20]:
        pair.ahead.write(key, None)
    run([pair.ahead], 3 * TUNING.frontier_interval_ms)
    assert pair.ahead.replica.rows.get(changed[0]) is None, "the tombstones were collected"
    store, ms = pair.behind.store.reopen(), pair.ahead.ms
    pair.behind = ManualReplica("n2", store=store, start=3, tuning=TUNING, ms=ms, delta_dots_min=DOTS_MIN)
    pair.nodes, pair.sent = [pair.ahead, pair.behind], []
    pair.run(8_000)
    pair.assert_converged()
    assert sorted(pair.keys_sent(is_delta=True)) == sorted(changed[20:])
    assert not any(node.bodies(key) for node in pair.nodes for key in changed[:20])
