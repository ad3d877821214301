"""The short ways for the usual write and the usual entry of a peer do exactly what the general ways do."""

from collections.abc import Callable
from dataclasses import replace
from random import Random

import pytest

from kvgossip.model.causality.dot import Dot
from kvgossip.model.causality.hlc import STAMP_MAX, Stamp, stamp_at
from kvgossip.model.crdt.lww_register import LwwRegister
from kvgossip.model.crdt.value import Value
from kvgossip.model.encoding.entries import encode_entry
from kvgossip.model.ids import ReplicaId
from kvgossip.node.write_path import register_writes as local_writes
from kvgossip.node.write_path.group_commit import GroupCommit
from kvgossip.node.write_path.operations import Add, Change, Touch, Write
from kvgossip.wire import messages as m
from tests.node.manual_replica import Hand, kv

KEYS = [kv(name) for name in "abcdefghijkl"]
STAMP_OFFSETS_MS = (-5, 0, 0, 3, 3, 3, 10**9)
"""Few, so that stamps tie. The last one is beyond the drift limit."""


def some_value(rng: Random, wall_ms: int) -> Value | None:
    expires_ms = rng.choice((0, 0, 0, wall_ms - 1, wall_ms + 4))
    value = Value(rng.choice((b"", b"1", b"22")), rng.choice(("", "text/plain")), expires_ms)
    return None if rng.random() < 0.15 else value


def some_change(rng: Random, wall_ms: int) -> Change:
    key, choice = rng.choice(KEYS), rng.random()
    if choice < 0.1:
        return Touch(key, rng.choice((0, wall_ms + 9)))
    return Add(key, 1) if choice < 0.13 else Write(key, some_value(rng, wall_ms))


def some_entry(rng: Random, hand: Hand) -> m.Carried:
    """Its dot may be one that was seen before, or one under the id of ``hand``."""
    wall_ms = hand.now.wall_ms
    writer = hand.replica.writer if rng.random() < 0.03 else ReplicaId(rng.choice((7, 8)))
    stamp = Stamp(STAMP_MAX) if rng.random() < 0.02 else stamp_at(wall_ms + rng.choice(STAMP_OFFSETS_MS))
    entry = LwwRegister(Dot(writer, rng.randint(1, 100)), stamp, some_value(rng, wall_ms))
    return m.Carried(rng.choice(KEYS), encode_entry(entry))


def history(seed: int) -> list[object]:
    """All that a replica stores, answers and sends, while writes and pushes meet in its batches."""
    rng, hand, peer = Random(seed), Hand(), Hand("n2", start=2)
    hand.meet(peer)
    seen: list[object] = []
    for sequence in range(1, 60):
        hand.ms += rng.randrange(3)
        if rng.random() < 0.5:
            hand.replica.write([some_change(rng, hand.now.wall_ms) for _ in range(3)], hand.now)
            hand.pump()
        else:
            hand.receive(peer, m.RumorPush(sequence, tuple(some_entry(rng, hand) for _ in range(4)), ()))
        while hand.commits and rng.random() < 0.6:
            batch = hand.commits.pop()
            seen += [replace(change, old_size=0) for change in batch.changes]  # a hint for compactions
            seen.append(dict(batch.meta))
            hand.store.write(batch)
            hand.replica.handle_committed(batch, hand.now)
            hand.pump()
    hand.commit()
    hand.replica.check_invariants()
    return [*seen, hand.results, hand.take_messages(), hand.replica.status()]


@pytest.mark.sampled(3)
@pytest.mark.parametrize("seed", range(10))
@pytest.mark.parametrize(
    ("owner", "name"), [(GroupCommit, "stage_value"), (local_writes, "_stage_plain")], ids=["merge", "write"]
)
def test_a_short_way_gives_the_same_rows_clock_and_answers(
    monkeypatch: pytest.MonkeyPatch, owner: object, name: str, seed: int
) -> None:
    short_way: Callable[..., object] = getattr(owner, name)
    results: list[object] = []

    def watched(*arguments: object) -> object:
        results.append(short_way(*arguments))
        return results[-1]

    monkeypatch.setattr(owner, name, watched)
    with_it = history(seed)
    assert any(result is not None for result in results), "the short way was never taken"
    monkeypatch.setattr(owner, name, lambda *_: None)
    assert history(seed) == with_it
