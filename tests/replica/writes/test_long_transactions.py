"""Sliced transactions stay atomic and isolated among merges, sweeps, GC, lost frames and disk failures."""

from collections import Counter
from random import Random
from types import SimpleNamespace

import pytest

from kvgossip.errors import CommitRefusedError
from kvgossip.model.crdt.value import Value
from kvgossip.replica import commit_handler, inbound
from kvgossip.replica.component import ComponentRegistry
from kvgossip.replica.interface.results import Rejected, RejectReason
from kvgossip.replica.watches.registry import WatchRegistry
from kvgossip.replica.watches.target import WatchTarget
from kvgossip.replica.write_dispatch import WriteLock
from kvgossip.replica.writes import savepoints
from kvgossip.replica.writes.group_commit import GroupCommit
from kvgossip.replica.writes.operations import Write
from tests.replica.manual_replica import ManualReplica, kv, roots, run, with_tuning

OWN_KEYS = [kv(f"own/{number}") for number in range(6)]
"""Each transaction writes its number to all of these, one per slice."""
SHARED_KEYS = [kv(f"shared/{number}") for number in range(6)]
"""The peers write and delete these, and let them expire."""


class Scenario:
    def __init__(self, seed):
        self.rng = Random(seed)
        tuning = with_tuning(expired_kept_ms=1_000, frontier_interval_ms=2_000, exchange_interval_ms=2_000)
        self.node, *self.peers = [ManualReplica(name, seeds=["a"], tuning=tuning) for name in "abc"]
        self.events = Counter()
        self.acknowledged = []
        run(self.nodes, 3_000)
        self.start_watch()

    @property
    def nodes(self):
        return [self.node, *self.peers]

    def start_watch(self):
        self.watched = {}
        self.watch = self.node.replica.watch(
            WatchTarget((kv("own/"),)), lambda: None, token=None, now=self.node.now
        )

    def play(self):
        for number in range(12):
            self.transact(b"%d" % number)
            assert self.node.bodies(OWN_KEYS[0]) == self.acknowledged, "the response was wrong"
            self.let_others_work()
        run(self.nodes, 30_000)
        assert len(roots(self.nodes)) == 1
        assert all(peer.bodies(key) == self.acknowledged for peer in self.peers for key in OWN_KEYS)
        return self.events

    def transact(self, body):
        node, replica = self.node, self.node.replica
        fault = self.rng.choice([None, None, None, "earlier commit", "own commit", "abort", "crash"])
        self.events[fault] += 1
        # This write is still being committed when the transaction begins, and is often due to be swept in it.
        node.begin(Write(SHARED_KEYS[0], Value(body, expires_ms=node.now.wall_ms + 1)))
        transaction = replica.begin_transaction(node.now)
        shared_rows = transaction.rows.read_many(SHARED_KEYS)
        last_key = self.rng.choice(OWN_KEYS)
        for key in OWN_KEYS:
            assert transaction.rows.read_many(SHARED_KEYS) == shared_rows, "not isolated"
            transaction.write([Write(key, Value(body))])
            replica.suspend_transaction(transaction)
            if fault == "earlier commit":
                self.fail_commit()
            self.let_others_work()
            if fault == "abort" and key == last_key:
                replica.abort_transaction(Rejected(RejectReason.OVERLOADED, "stopping"), node.now)
            if fault == "crash" and key == last_key:
                self.node = node.crash_and_restart(start=1 + self.events["crash"])
                self.start_watch()
                return
            if transaction.failure is not None:
                break
        if transaction.failure is None:
            self.write_and_roll_back(transaction)
        self.events["deferred"] += replica._inbound.has_deferred_messages
        ticket = replica.end_transaction(transaction, node.now)
        node.perform_effects()
        if fault == "own commit":
            self.fail_commit()
        while ticket not in node.results:
            node.commit()
            self.check()
            replica.handle_timer(node.now)
            node.perform_effects()
        if not isinstance(node.results[ticket].per_change[0], Rejected):
            self.acknowledged = [body]

    def write_and_roll_back(self, transaction):
        keys = [*OWN_KEYS, *SHARED_KEYS]
        rows = transaction.rows.read_many(keys)
        transaction.savepoints.set_savepoint()
        for key in self.rng.choices(keys, k=8):
            transaction.write([Write(key, self.rng.choice([None, Value(b"undone")]))])
        while not transaction.savepoints.roll_back_some():
            self.node.replica.suspend_transaction(transaction)
            self.let_others_work()
        transaction.savepoints.release_savepoint()
        assert transaction.rows.read_many(keys) == rows, "not undone, or not isolated"

    def fail_commit(self):
        node = self.node
        if node.commits:
            node.fail_commit(CommitRefusedError("no"))

    def let_others_work(self):
        rng = self.rng
        peer = rng.choice(self.peers)
        expiring = Value(b"expiring", expires_ms=peer.now.wall_ms + 1_000)
        value = rng.choice([None, expiring, Value(b"small"), Value(rng.randbytes(70_000))])
        peer.begin(Write(rng.choice(SHARED_KEYS), value))
        run(self.nodes, rng.choice([2, 50, 2_000]), drops=lambda _: rng.random() < 0.03)
        self.check()

    def check(self):
        node = self.node
        node.replica.check_invariants()
        first = node.bodies(OWN_KEYS[0])
        assert all(node.bodies(key) == first for key in OWN_KEYS), "not atomic"
        while step := self.watch.take(node.now):
            self.watched.update((change.key, node.bodies(change.key)) for change in step.changes)
        if self.watch.current_token() is not None:
            assert all(self.watched.get(key, []) == first for key in OWN_KEYS), "a token skips changes"


@pytest.fixture(autouse=True)
def small_limits(monkeypatch):
    monkeypatch.setattr(commit_handler, "ANNOUNCED_ROWS_MAX", 2)
    monkeypatch.setattr(savepoints, "UNDONE_ROWS_MAX", 5)
    monkeypatch.setattr(inbound, "QUEUED_BYTES_MAX", 16 << 10)


@pytest.mark.parametrize("kept_count", [0, 3, savepoints.COPIED_DOTS_MAX + 1])
def test_a_rollback_keeps_exactly_the_dots_from_before_the_savepoint(kept_count):
    node = ManualReplica()
    node.write(kv("first"), b"v")
    transaction = node.replica.begin_transaction(node.now)
    transaction.write([Write(kv(f"kept/{number}"), Value(b"v")) for number in range(kept_count)])
    transaction.savepoints.set_savepoint()
    (undone,) = transaction.write([Write(kv("undone"), Value(b"v"))])
    assert transaction.savepoints.roll_back_some()
    transaction.savepoints.release_savepoint()
    node.replica.end_transaction(transaction, node.now)
    node.perform_effects()
    node.commit()
    writer, counter = undone.dot
    assert (
        node.crash_and_restart(start=2).replica.group_commit.committed_clock.max_counter(writer)
        == counter - 1
    )
    assert node.write(kv("next"), b"v").dot == undone.dot


@pytest.mark.slow
def test_transactions_are_atomic_and_isolated_under_faults():
    events = sum((Scenario(seed).play() for seed in range(6)), Counter())
    assert set(events) == {None, "earlier commit", "own commit", "abort", "crash", "deferred"}


@pytest.mark.parametrize("is_inner_undone", [False, True])
def test_a_rollback_includes_the_writes_of_a_nested_savepoint(is_inner_undone):
    node = ManualReplica("a")
    transaction = node.replica.begin_transaction(node.now)
    savepoints = transaction.savepoints
    transaction.write([Write(OWN_KEYS[0], Value(b"kept"))])
    rows = transaction.rows.read_many(OWN_KEYS)
    savepoints.set_savepoint()
    transaction.write([Write(OWN_KEYS[1], Value(b"outer"))])
    savepoints.set_savepoint()
    transaction.write([Write(key, Value(b"inner")) for key in OWN_KEYS * 2])
    while is_inner_undone and not savepoints.roll_back_some():
        pass
    savepoints.release_savepoint()
    assert transaction.rows.read_many(OWN_KEYS) != rows
    while not savepoints.roll_back_some():
        pass
    assert transaction.rows.read_many(OWN_KEYS) == rows


def do_nothing(*_):
    pass


@pytest.mark.slow
@pytest.mark.parametrize(
    ("owner", "name", "mutant", "violation", "first_seed"),
    [
        (GroupCommit, "lock", do_nothing, "not atomic", 0),
        (savepoints.Savepoint, "undo_rows", lambda *_: True, "not undone", 0),
        (WriteLock, "fail_holder", do_nothing, "not isolated", 6),
        (inbound, "Locking", SimpleNamespace(WAITS=None), "not isolated", 0),
        (ComponentRegistry, "pause_writers", do_nothing, "not isolated", 9),
        (WatchRegistry, "notify_rows", do_nothing, "a token skips changes", 0),
    ],
)
def test_the_scenario_catches_a_missing_safeguard(monkeypatch, owner, name, mutant, violation, first_seed):
    """Any change to the protocol moves the seeds that show a violation, so this searches from a known one."""
    monkeypatch.setattr(owner, name, mutant)

    def shows_violation(seed):
        try:
            Scenario(seed).play()
        except AssertionError as error:
            return violation in str(error)
        return False

    assert any(map(shows_violation, range(first_seed, first_seed + 40)))
