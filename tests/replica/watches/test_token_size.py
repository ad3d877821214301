"""Watch tokens stay short however many writers there have been, and still say exactly what was seen."""

from dataclasses import replace
from random import Random

import pytest

from kvgossip.config import KEY_BYTES_MAX
from kvgossip.model.causality.dot import Dot
from kvgossip.model.causality.node_clock import NodeClock
from kvgossip.model.gc.horizon import INITIAL_HORIZON
from kvgossip.model.ids import Key, ReplicaId
from kvgossip.model.tokens.watch_token import (
    CHECKPOINTS_MAX,
    Checkpoints,
    WatchToken,
    decode_token,
    encode_token,
)
from kvgossip.replica.gc.coordinator import NEW_DOT_INTERVALS_MAX
from tests.replica.manual_replica import SECRET, ManualReplica, kv, with_tuning
from tests.replica.watches.watch_client import caught_up_client

CHARS_MAX = 4_600


def writers(count: int, seed: int = 0) -> NodeClock:
    rng = Random(seed)
    return NodeClock().with_dots(Dot(ReplicaId(rng.getrandbits(64)), 1) for _ in range(count))


def read(token: str, checkpoints: Checkpoints, local_clock: NodeClock | None = None) -> WatchToken | None:
    return decode_token(SECRET, token, lambda name: checkpoints.find(name, local_clock or NodeClock()))


@pytest.mark.slow
def test_a_token_is_short_and_exact_for_any_number_of_writers() -> None:
    checkpoints, tokens = Checkpoints(), {}
    for count in range(0, 2_000, 40):
        position = WatchToken(
            1, writers(count), 5, after=Key(b"k" * KEY_BYTES_MAX), required=writers(count + 3)
        )
        tokens[encode_token(SECRET, position, INITIAL_HORIZON, checkpoints)] = position
    assert max(map(len, tokens)) < CHARS_MAX
    assert all(read(token, checkpoints) == position for token, position in tokens.items())


def test_another_node_knows_a_checkpoint_only_if_it_holds_the_same_writes() -> None:
    position = WatchToken(1, writers(600), 0)
    token = encode_token(SECRET, position, INITIAL_HORIZON, Checkpoints())
    assert read(token, Checkpoints(), writers(600)) == position
    assert read(token, Checkpoints(), writers(601)) is None


def test_token_does_not_claim_the_writes_of_a_later_checkpoint() -> None:
    checkpoints = Checkpoints()
    for count in (700, 600):
        position = WatchToken(1, writers(count), 0)
        assert read(encode_token(SECRET, position, INITIAL_HORIZON, checkpoints), checkpoints) == position


def test_a_token_that_no_checkpoint_can_shorten_restarts_its_watch() -> None:
    checkpoints = Checkpoints()
    token = encode_token(
        SECRET, replace(WatchToken(1, writers(5), 0), required=writers(600)), INITIAL_HORIZON, checkpoints
    )
    assert len(token) < 100
    assert read(token, checkpoints) is None


def test_few_checkpoints_are_kept_and_those_in_use_stay() -> None:
    checkpoints, position = Checkpoints(), WatchToken(1, writers(200), 0)
    token = encode_token(SECRET, position, INITIAL_HORIZON, checkpoints)
    for seed in range(1, 2 * CHECKPOINTS_MAX):
        checkpoints.add(writers(1, seed))
        assert encode_token(SECRET, position, INITIAL_HORIZON, checkpoints) == token
    assert len(list(checkpoints)) == CHECKPOINTS_MAX


@pytest.mark.slow
def test_many_new_writers_trigger_a_gc_horizon_without_any_delete() -> None:
    node = ManualReplica(tuning=with_tuning(frontier_interval_ms=1_200))
    lengths = []
    for start in range(2, NEW_DOT_INTERVALS_MAX + 3):
        assert node.replica.horizon_state.effective == INITIAL_HORIZON
        node = node.crash_and_restart(start=start)
        node.write(kv("key"), b"value")
        for _ in range(3):
            client = caught_up_client(node)
            lengths.append(len(client.token))
            node.advance(1_200)
            node.commit()
    assert node.replica.horizon_state.effective != INITIAL_HORIZON
    assert lengths[-1] < 100 < max(lengths)
