"""The fast paths for local writes and for merges behave exactly like the general paths."""

from collections.abc import Callable
from dataclasses import replace
from random import Random

import pytest

from kvgossip.model.causality.dot import Dot
from kvgossip.model.causality.hlc import TIMESTAMP_MAX, Timestamp, timestamp_at
from kvgossip.model.crdt.counter import COUNTER_VALUE_MAX
from kvgossip.model.crdt.lww_register import LwwRegister
from kvgossip.model.crdt.value import Value
from kvgossip.model.encoding.entries import encode_entry
from kvgossip.model.ids import Kind, ReplicaId, make_element_key, make_key
from kvgossip.replica.writes.datatypes import counter_writes, routing
from kvgossip.replica.writes.group_commit import GroupCommit
from kvgossip.replica.writes.operations import Change, DropCollection, Increment, Touch, Write
from kvgossip.wire import messages
from tests.replica.manual_replica import ManualReplica, kv
from tests.suites import cases

KEYS = [kv(name) for name in "abcdefghijkl"]
MAP, EXPIRING_MAP = make_key(Kind.MAP, b"m"), make_key(Kind.MAP, b"e")
FIELDS = [make_element_key(key, name) for key in (MAP, EXPIRING_MAP) for name in (b"a", b"b")]
COUNTERS = [kv("x"), kv("y"), make_element_key(MAP, b"n"), make_element_key(EXPIRING_MAP, b"n")]
STAMP_OFFSETS_MS = (-5, 0, 0, 3, 3, 3, 10**9)
"""Few distinct offsets, so that timestamps tie. The last one is beyond the drift limit."""


def random_value(rng: Random, wall_ms: int) -> Value | None:
    expires_ms = rng.choice((0, 0, 0, wall_ms - 1, wall_ms + 1, wall_ms + 4, wall_ms + 999))
    value = Value(rng.choice((b"", b"text", b"1", b"22")), rng.choice(("", "text/plain")), expires_ms)
    return None if rng.random() < 0.15 else value


def random_change(rng: Random, wall_ms: int) -> Change:
    key, choice = rng.choice(KEYS), rng.random()
    if choice < 0.1:
        return Touch(key, rng.choice((0, wall_ms + 9)))
    return Increment(key, 1) if choice < 0.13 else Write(key, random_value(rng, wall_ms))


def random_entry(rng: Random, node: ManualReplica) -> messages.InlineEntry:
    """Return an entry whose dot may be a duplicate, or may use the writer ID of ``node``."""
    wall_ms = node.now.wall_ms
    writer = node.replica.group_commit.writer.id if rng.random() < 0.03 else ReplicaId(rng.choice((7, 8)))
    timestamp = (
        Timestamp(TIMESTAMP_MAX)
        if rng.random() < 0.02
        else timestamp_at(wall_ms + rng.choice(STAMP_OFFSETS_MS))
    )
    entry = LwwRegister(Dot(writer, rng.randint(1, 100)), timestamp, random_value(rng, wall_ms))
    return messages.InlineEntry(rng.choice(KEYS), encode_entry(entry))


def commit_one_batch(node: ManualReplica) -> list[object]:
    batch = node.commits.pop()
    changes = [replace(change, old_size=0) for change in batch.changes]  # a hint for compactions
    meta = dict(batch.meta)
    node.store.write(batch)
    node.replica.handle_committed(batch, node.now)
    node.perform_effects()
    return [*changes, meta]


def run_trace(seed: int) -> list[object]:
    """Interleave random writes and pushes, and return all that the replica stores, returns and sends."""
    rng, node, peer = Random(seed), ManualReplica(), ManualReplica("n2", start=2)
    node.meet(peer)
    trace: list[object] = []
    for sequence in range(1, 60):
        node.ms += rng.randrange(3)
        if rng.random() < 0.5:
            node.submit([random_change(rng, node.now.wall_ms) for _ in range(3)])
        else:
            node.receive(
                peer, messages.RumorPush(sequence, tuple(random_entry(rng, node) for _ in range(4)), ())
            )
        while node.commits and rng.random() < 0.6:
            trace += commit_one_batch(node)
    node.commit()
    node.replica.check_invariants()
    return [*trace, node.results, node.take_messages(), node.replica.status()]


def random_typed_change(rng: Random, wall_ms: int) -> Change:
    expires_ms = rng.choice((0, wall_ms + 4, wall_ms + 15, wall_ms + 40))
    amount = rng.choice((1, -1)) * (COUNTER_VALUE_MAX if rng.random() < 0.1 else rng.randrange(3))
    weighted_changes: list[tuple[Change, float]] = [
        (Write(rng.choice(FIELDS), random_value(rng, wall_ms)), 40),
        (Increment(rng.choice(COUNTERS), amount, expires_ms), 40),
        (Touch(rng.choice((EXPIRING_MAP, kv("x"))), expires_ms), 12),
        (DropCollection(EXPIRING_MAP), 1),
        (Increment(rng.choice(FIELDS), amount), 0.5),
        (Write(rng.choice(COUNTERS), random_value(rng, wall_ms)), 0.5),
    ]
    changes, weights = zip(*weighted_changes, strict=True)
    return rng.choices(changes, weights)[0]


def random_renewal(rng: Random, wall_ms: int) -> Change:
    key, choice = rng.choice(KEYS[:4]), rng.random()
    if choice < 0.1:
        return Increment(key, 1) if choice < 0.002 else Write(key, random_value(rng, wall_ms))
    return Touch(key, rng.choice((0, wall_ms + 4, wall_ms + 15, wall_ms + 40)))


def run_typed_trace(
    seed: int, keys=(*FIELDS, *COUNTERS, EXPIRING_MAP), change=random_typed_change
) -> list[object]:
    """Make random changes on two nodes with skewed clocks, which sometimes push a row."""
    rng, nodes = Random(seed), [ManualReplica(), ManualReplica("n2", start=2)]
    nodes[0].meet(nodes[1])
    nodes[1].meet(nodes[0])
    nodes[1].ms += 10
    trace: list[object] = []
    for sequence in range(1, 100):
        node, peer = rng.sample(nodes, 2)
        node.ms += rng.randrange(4)
        key = rng.choice(keys)
        if data := peer.store.get(key):
            node.receive(peer, messages.RumorPush(sequence, (messages.InlineEntry(key, data),), ()))
        node.submit([change(rng, node.now.wall_ms) for _ in range(4)])
        while node.commits and rng.random() < 0.7:
            trace += commit_one_batch(node)
    for node in nodes:
        node.commit()
        node.replica.check_invariants()
        trace += [node.results, node.take_messages()]
    return trace


def run_renewal_trace(seed: int) -> list[object]:
    return [run_typed_trace(4 * seed + part, KEYS[:4], random_renewal) for part in range(4)]


@cases("seed", range(10), ci=1)
@cases(
    ("owner", "name", "run"),
    [
        (GroupCommit, "try_stage_newer_value", run_trace),
        (routing, "try_stage_kv_write", run_trace),
        (routing, "try_stage_element_write", run_typed_trace),
        (counter_writes, "try_stage_increment", run_typed_trace),
        (GroupCommit, "try_stage_renewal", run_renewal_trace),
    ],
    ids=["merge", "write", "element", "increment", "renewal"],
    quick=2,
)
def test_fast_path_gives_the_same_rows_clock_and_responses(
    monkeypatch: pytest.MonkeyPatch, owner: object, name: str, run: Callable[[int], list[object]], seed: int
) -> None:
    fast_path: Callable[..., object] = getattr(owner, name)
    results: list[object] = []

    def spy(*arguments: object) -> object:
        results.append(fast_path(*arguments))
        return results[-1]

    monkeypatch.setattr(owner, name, spy)
    fast_trace = run(seed)
    assert any(result is not None for result in results), "the fast path was never taken"
    monkeypatch.setattr(owner, name, lambda *_: None)
    assert run(seed) == fast_trace


@pytest.mark.slow
@cases("seed", range(10), quick=2, ci=3)
def test_derived_summaries_give_the_same_result_as_stored_ones(monkeypatch, seed):
    def find_stored(group_commit, key, _rows):
        summaries.append(group_commit.find_summary(key, {}))
        return summaries[-1]

    derived_trace, summaries = run_renewal_trace(seed), []
    monkeypatch.setattr(GroupCommit, "derive_summary", find_stored)
    assert run_renewal_trace(seed) == derived_trace
    assert any(summaries), "no summary was derived"
