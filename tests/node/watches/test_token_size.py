"""Watch tokens stay short however many writers there have been, and still say exactly what was seen."""

from dataclasses import replace
from random import Random

import pytest

from kvgossip.config import KEY_BYTES_MAX
from kvgossip.model.causality.dot import Dot
from kvgossip.model.causality.node_clock import NodeClock
from kvgossip.model.gc.horizon import FIRST
from kvgossip.model.ids import Key, ReplicaId
from kvgossip.model.tokens.checkpoints import CHECKPOINTS_MAX, Checkpoints
from kvgossip.model.tokens.watch_token import WatchToken, decode_token, encode_token
from kvgossip.node.gc.coordinator import NEW_RUNS_MAX
from tests.node.manual_replica import SECRET, Hand, kv, with_tuning
from tests.node.watches.test_cursor import Client

CHARS_MAX = 4_600


def writers(count: int, seed: int = 0) -> NodeClock:
    rng = Random(seed)
    return NodeClock().with_dots(Dot(ReplicaId(rng.getrandbits(64)), 1) for _ in range(count))


def read(token: str, checkpoints: Checkpoints, present: NodeClock | None = None) -> WatchToken | None:
    return decode_token(SECRET, token, lambda name: checkpoints.find(name, present or NodeClock()))


@pytest.mark.long
def test_a_token_is_short_and_exact_for_any_number_of_writers() -> None:
    checkpoints, tokens = Checkpoints(), {}
    for count in range(0, 2_000, 40):
        seen = WatchToken(1, writers(count), 5, after=Key(b"k" * KEY_BYTES_MAX), needed=writers(count + 3))
        tokens[encode_token(SECRET, seen, FIRST, checkpoints)] = seen
    assert max(map(len, tokens)) < CHARS_MAX
    assert all(read(token, checkpoints) == seen for token, seen in tokens.items())


def test_another_node_knows_a_checkpoint_only_if_it_holds_the_same_writes() -> None:
    seen = WatchToken(1, writers(600), 0)
    token = encode_token(SECRET, seen, FIRST, Checkpoints())
    assert read(token, Checkpoints(), writers(600)) == seen
    assert read(token, Checkpoints(), writers(601)) is None


def test_a_token_claims_nothing_of_a_later_checkpoint() -> None:
    checkpoints = Checkpoints()
    for count in (700, 600):
        seen = WatchToken(1, writers(count), 0)
        assert read(encode_token(SECRET, seen, FIRST, checkpoints), checkpoints) == seen


def test_a_token_that_no_checkpoint_can_shorten_restarts_its_watch() -> None:
    checkpoints = Checkpoints()
    token = encode_token(
        SECRET, replace(WatchToken(1, writers(5), 0), needed=writers(600)), FIRST, checkpoints
    )
    assert len(token) < 100
    assert read(token, checkpoints) is None


def test_few_checkpoints_are_kept_and_those_in_use_stay() -> None:
    checkpoints, seen = Checkpoints(), WatchToken(1, writers(200), 0)
    token = encode_token(SECRET, seen, FIRST, checkpoints)
    for seed in range(1, 2 * CHECKPOINTS_MAX):
        checkpoints.take(writers(1, seed))
        assert encode_token(SECRET, seen, FIRST, checkpoints) == token
    assert len(list(checkpoints)) == CHECKPOINTS_MAX


@pytest.mark.long
def test_many_new_writers_cause_a_frontier_although_nothing_is_deleted() -> None:
    hand = Hand(tuning=with_tuning(frontier_interval_ms=1_200))
    lengths = []
    for start in range(2, NEW_RUNS_MAX + 3):
        assert hand.replica.frontier == FIRST
        hand = hand.crashed(start=start)
        hand.write(kv("key"), b"value")
        for _ in range(3):
            client = Client(hand)
            client.read()
            lengths.append(len(client.token))
            hand.advance(1_200)
            hand.commit()
    assert hand.replica.frontier != FIRST
    assert lengths[-1] < 100 < max(lengths)
