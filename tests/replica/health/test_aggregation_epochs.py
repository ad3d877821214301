"""Push-sum aggregation: its accuracy and cost under frame loss, churn and faulty members.

The nodes run the real state machine and codec over a simulated network (``cluster.py``). Seeds are test
parameters, so rerunning a test replays its failure.
"""

from random import Random

import pytest

from kvgossip.config import Tuning
from kvgossip.model.aggregate import NO_MASS, Aggregate, Mass, initial_mass
from kvgossip.model.ids import Address, ReplicaId
from kvgossip.model.member import Load
from kvgossip.replica.health.aggregation import (
    ACK_TIMEOUT_MS,
    EPOCH_JUMP_MAX,
    JOINS_MAX,
    ROUND_MS,
    START_DELAY_MS,
    TAKEOVER_DELAY_MS,
    TRIES_MAX,
    epoch_ms,
)
from kvgossip.replica.interface.effects import Now
from kvgossip.wire.messages import EPOCH_MAX, AggregateAnswer, AggregatePush
from tests.replica.health.aggregation_cluster import Cluster, Node, loads, relative_error, run_epoch
from tests.suites import cases, slow

INTERVAL_MS = Tuning().aggregate_interval_ms
UNKNOWN_PEER = Address("stranger:1")


def push(
    number: int, mass: Mass, *, starter: int = 9, sequence: int = 1, left_ms: int = 5_000
) -> AggregatePush:
    return AggregatePush(number, ReplicaId(starter), sequence, left_ms, mass)


def starter_mass(keys: int = 0) -> Mass:
    return initial_mass(Load(keys), is_starter=True)


# -- accuracy


@cases(
    ("count", "seed"),
    [
        *((2, 1), (10, 1), (10, 2), (10, 3), (100, 1)),
        *(pytest.param(count, seed, marks=pytest.mark.slow) for count, seed in ((100, 2), (1_000, 1))),
    ],
    quick=1,
    ci=2,
)
def test_every_node_knows_all_aggregates_to_one_percent_after_one_epoch(count: int, seed: int) -> None:
    node_loads = loads(count, seed)
    cluster = Cluster(node_loads, seed=seed)
    run_epoch(cluster)
    for metric in ("keys", "writes_per_s", "cpu_permille", "memory_bytes"):
        values = [getattr(load, metric) for load in node_loads]
        found = cluster.aggregates(metric)
        assert len(found) == count
        for aggregate in found:
            assert relative_error(aggregate, values) <= min(0.01, aggregate.error)
            assert (aggregate.minimum, aggregate.maximum) == (min(values), max(values))
            assert aggregate.epoch == 1
            assert aggregate.error <= 0.05
    [nothing] = {(a.sum, a.average, a.minimum, a.maximum) for a in cluster.aggregates("disk_free_bytes")}
    assert nothing == (0, 0, 0, 0)


@pytest.mark.parametrize("mutant", ["not halved", "weight kept", "values lost"])
def test_accuracy_check_detects_faulty_halving(mutant: str, monkeypatch: pytest.MonkeyPatch) -> None:
    """The test above can fail."""
    original = Mass.halved
    mutants = {
        "not halved": lambda mass: mass,
        "weight kept": lambda mass: Mass(mass.weight, *_without_weight(original(mass))),
        "values lost": lambda mass: Mass(
            mass.weight / 2, mass.count / 2, NO_MASS.sums, mass.least, mass.greatest
        ),
    }
    monkeypatch.setattr(Mass, "halved", mutants[mutant])
    monkeypatch.setattr(Mass.check, "__code__", (lambda mass: None).__code__)  # the decoder holds it
    with pytest.raises(AssertionError):
        test_every_node_knows_all_aggregates_to_one_percent_after_one_epoch(10, 1)


def _without_weight(mass: Mass) -> tuple[float, tuple[float, ...], tuple[int, ...], tuple[int, ...]]:
    return mass.count, mass.sums, mass.least, mass.greatest


@cases(("count", "seed"), [(3, 1), (3, 2), *((10, s) for s in range(6)), (100, 1), (100, 2)], quick=1, ci=2)
def test_reported_error_bounds_the_real_error_under_frame_loss(count: int, seed: int) -> None:
    node_loads = loads(count, seed)
    cluster = Cluster(node_loads, seed=seed, loss=0.05)
    run_epoch(cluster)
    assert cluster.lost_count > 0.02 * cluster.sent_count
    found = cluster.aggregates("keys")
    assert len(found) == count
    for aggregate in found:
        assert relative_error(aggregate, [load.keys for load in node_loads]) <= aggregate.error + 1e-9
        assert aggregate.error <= 0.05


@pytest.mark.slow
@cases("seed", [1, slow(2), slow(3)], ci=2)
def test_epoch_after_churn_is_accurate(seed: int) -> None:
    cluster = Cluster(loads(60, seed), seed=seed, loss=0.01)
    rng = Random(seed)
    for step in range(12):
        cluster.run_until(START_DELAY_MS + 600 * step)
        cluster.crash(rng.choice(cluster.up()))
        cluster.join(Load(keys=500))
    values = [node.load.keys for node in cluster.up()]
    cluster.run_until(30_000)
    for aggregate in cluster.aggregates("keys"):
        assert relative_error(aggregate, values) <= aggregate.error
    cluster.run_until(2 * INTERVAL_MS)
    found = cluster.aggregates("keys")
    assert len(found) == 60
    for aggregate in found:
        assert aggregate.epoch > 1
        assert relative_error(aggregate, values) <= 0.01
        assert aggregate.maximum == max(values)


@cases("seed", [1, 2, 3], quick=1, ci=2)
def test_zones_converge_with_little_cross_zone_traffic(seed: int) -> None:
    node_loads = loads(20, seed)
    cluster = Cluster(node_loads, seed=seed, zone_count=2)
    run_epoch(cluster)
    for aggregate in cluster.aggregates("keys"):
        real = relative_error(aggregate, [load.keys for load in node_loads])
        assert real <= min(0.02, aggregate.error)


def test_single_node_reports_its_own_values() -> None:
    cluster = Cluster([Load(keys=7)], seed=1)
    cluster.run_until(START_DELAY_MS - 1)
    assert cluster.aggregates("keys") == []
    cluster.run_until(START_DELAY_MS + 50)
    assert cluster.aggregates("keys") == [Aggregate("keys", 1, 7, 7, 7, 7, error=0, epoch=1, age_ms=50)]
    assert cluster.sent_count == 0


# -- epochs ------------------------------------------------------------------------------------------------


def test_each_epoch_samples_fresh_values() -> None:
    cluster = Cluster([Load(keys=10)] * 5, seed=1)
    run_epoch(cluster)
    for node in cluster.up():
        node.load = Load(keys=20)
    cluster.run_until(INTERVAL_MS)
    assert {round(a.sum) for a in cluster.aggregates("keys")} == {50}
    cluster.run_until(INTERVAL_MS + START_DELAY_MS + 15_000)
    assert {round(a.sum) for a in cluster.aggregates("keys")} == {100}
    assert {a.epoch for a in cluster.aggregates("keys")} == {2}
    assert max(a.age_ms for a in cluster.aggregates("keys")) <= 15_000


@pytest.mark.slow
def test_between_epochs_nothing_is_sent_and_an_idle_node_of_five_sends_3500_bytes_a_minute() -> None:
    cluster = Cluster(loads(5, 1), seed=1)
    cluster.run_until(START_DELAY_MS + epoch_ms(5) + 2_000)
    sent = cluster.sent_count
    cluster.run_until(INTERVAL_MS + START_DELAY_MS - 1)
    assert cluster.sent_count == sent
    cluster.run_until(10 * INTERVAL_MS)
    assert {a.epoch for a in cluster.aggregates("keys")} == {10}
    assert max(node.sent_bytes for node in cluster.up()) / 10 <= 3_500


def test_another_node_starts_epochs_after_the_starter_crashes() -> None:
    cluster = Cluster(loads(10, 1), seed=1)
    run_epoch(cluster)
    cluster.crash(cluster.nodes[Address("n1:1")])
    cluster.run_until(INTERVAL_MS + START_DELAY_MS + TAKEOVER_DELAY_MS + epoch_ms(10) + 1_000)
    assert {round(a.count, 2) for a in cluster.aggregates("keys")} == {9}


def test_concurrently_started_epochs_converge_to_one() -> None:
    cluster = Cluster(loads(20, 1), seed=1)
    for node in cluster.up()[:3]:
        node.aggregation._has_yielded_to_lower_ids = True
    run_epoch(cluster)
    assert {node.aggregation._epochs.current.starter for node in cluster.up()} == {1}
    assert all(a.count == pytest.approx(20, rel=0.01) for a in cluster.aggregates("keys"))


def test_restarted_node_with_the_lowest_id_learns_the_current_epoch() -> None:
    """The others reject the first epoch that it starts, because they are further ahead."""
    cluster = Cluster(loads(10, 1), seed=1)
    first = cluster.nodes[Address("n1:1")]
    cluster.crash(first)
    cluster.run_until(4 * INTERVAL_MS)
    cluster.restart(first)
    cluster.run_until(cluster.now_ms + 2 * START_DELAY_MS + epoch_ms(10) + 2_000)
    found = cluster.aggregates("keys")
    assert len(found) == 10
    assert len({a.epoch for a in found}) == 1
    assert all(a.count == pytest.approx(10, rel=0.01) for a in found)


def test_late_joiner_relays_mass_without_contributing() -> None:
    cluster = Cluster([Load(keys=5), Load(keys=7)], seed=1)
    node = cluster.up()[0]
    half_ms = epoch_ms(2) // 2
    node.aggregation.receive(UNKNOWN_PEER, push(1, starter_mass(3), left_ms=half_ms - 1), 0)
    assert node.aggregation._running is not None
    assert node.aggregation._running.mass == starter_mass(3)
    peer = cluster.up()[1]
    peer.aggregation.receive(UNKNOWN_PEER, push(1, starter_mass(3), left_ms=half_ms), 0)
    assert peer.aggregation._running is not None
    assert (peer.aggregation._running.mass.count, peer.aggregation._running.mass.sums[0]) == (2, 10)


# -- shares ------------------------------------------------------------------------------------------------


def running_pair() -> tuple[Node, Node]:
    """Return two nodes. The first has just sent its first share, which has not been delivered."""
    cluster = Cluster([Load(keys=8), Load(keys=4)], seed=1)
    node, peer = cluster.up()
    node.aggregation.handle_timer(Now(monotonic_ms=START_DELAY_MS, wall_ms=0))
    node.aggregation.handle_timer(Now(monotonic_ms=START_DELAY_MS, wall_ms=0))
    return node, peer


def take_sent(node: Node) -> list[AggregatePush | AggregateAnswer]:
    messages = [message for _, message in node.outbox.take()]
    assert all(isinstance(message, AggregatePush | AggregateAnswer) for message in messages)
    return messages  # type: ignore[return-value]


def current_mass(node: Node) -> Mass:
    assert node.aggregation._running is not None
    return node.aggregation._running.mass


def test_duplicate_share_is_added_once_and_acknowledged_twice() -> None:
    node, peer = running_pair()
    [share] = take_sent(node)
    peer.aggregation.receive(node.address, share, START_DELAY_MS)
    after_one = current_mass(peer)
    peer.aggregation.receive(node.address, share, START_DELAY_MS)
    assert current_mass(peer) == after_one
    response = AggregateAnswer(share.epoch, share.starter, share.sequence)
    assert take_sent(peer) == [response, response]


def test_unacknowledged_share_is_retransmitted_and_finally_reclaimed() -> None:
    node, _ = running_pair()
    first = take_sent(node)[0]
    total_mass = current_mass(node).plus(current_mass(node))
    sends = 1
    now_ms = START_DELAY_MS
    assert node.aggregation._running is not None
    while first.sequence in node.aggregation._running._unacked:
        now_ms += ROUND_MS
        node.aggregation.handle_timer(Now(monotonic_ms=now_ms, wall_ms=0))
        sends += sum(isinstance(m, AggregatePush) and m.sequence == first.sequence for m in take_sent(node))
    assert sends == TRIES_MAX
    assert now_ms - START_DELAY_MS == TRIES_MAX * ACK_TIMEOUT_MS
    unanswered = node.aggregation._running._unacked.values()
    assert current_mass(node).count + sum(share.mass.count for share in unanswered) == total_mass.count


def test_rejected_share_is_reclaimed_and_a_response_from_another_peer_is_ignored() -> None:
    node, peer = running_pair()
    [share] = take_sent(node)
    half = current_mass(node)
    assert isinstance(share, AggregatePush)
    node.aggregation.receive(
        UNKNOWN_PEER, AggregateAnswer(share.epoch, share.starter, share.sequence), START_DELAY_MS
    )
    assert current_mass(node) == half
    node.aggregation.receive(peer.address, AggregateAnswer(0, ReplicaId(0), share.sequence), START_DELAY_MS)
    assert current_mass(node) == half.plus(half)
    node.aggregation.receive(peer.address, AggregateAnswer(0, ReplicaId(0), share.sequence), START_DELAY_MS)
    assert current_mass(node) == half.plus(half)


# -- faulty members


def test_an_epoch_from_the_far_future_is_not_joined() -> None:
    cluster = Cluster(loads(5, 1), seed=1)
    run_epoch(cluster)
    node = cluster.up()[2]
    for number in (1 + EPOCH_JUMP_MAX + 1, EPOCH_MAX):
        node.aggregation.receive(UNKNOWN_PEER, push(number, starter_mass()), cluster.now_ms)
        assert node.aggregation._epochs.current.number == 1
    node.aggregation.receive(UNKNOWN_PEER, push(1 + EPOCH_JUMP_MAX, starter_mass()), cluster.now_ms)
    assert node.aggregation._epochs.current.number == 1 + EPOCH_JUMP_MAX


def test_new_nodes_misled_to_the_highest_epoch_number_recover_in_the_next_epoch() -> None:
    cluster = Cluster(loads(20, 1), seed=1)
    for node in cluster.up()[10:]:
        node.aggregation.receive(UNKNOWN_PEER, push(EPOCH_MAX, starter_mass()), 0)
        node.outbox.take()
        cluster.flush(node)
    cluster.run_until(2 * INTERVAL_MS + 2 * TAKEOVER_DELAY_MS)
    found = cluster.aggregates("keys")
    assert len(found) == 20
    assert all(a.count == pytest.approx(20, rel=0.01) for a in found)
    assert all(node.aggregation._epochs.current.number <= 3 for node in cluster.up())


@pytest.mark.slow
def test_member_that_keeps_starting_epochs_causes_bounded_traffic() -> None:
    """Once it stops, the next epoch is accurate."""
    cluster = Cluster(loads(20, 1), seed=1)
    number = 0
    for step in range(200):
        cluster.run_until(100 * step)
        for node in cluster.up()[::5]:
            number = max(number, node.aggregation._epochs.current.number) + 1
            node.aggregation.receive(
                UNKNOWN_PEER, push(number, initial_mass(Load(1), is_starter=False)), cluster.now_ms
            )
            cluster.flush(node)
    assert all(len(node.aggregation._epochs._joined_ms) <= JOINS_MAX for node in cluster.up())
    assert cluster.sent_count < 20 * 4 * epoch_ms(20) // ROUND_MS * 2
    cluster.run_until(4 * INTERVAL_MS)
    assert all(a.count == pytest.approx(20, rel=0.01) for a in cluster.aggregates("keys"))
    assert all(a.age_ms <= INTERVAL_MS + 2 * TAKEOVER_DELAY_MS for a in cluster.aggregates("keys"))


@pytest.mark.slow
def test_epoch_numbers_wrap_around() -> None:
    """A faulty member has started the highest-numbered epoch on all nodes of a new cluster."""
    cluster = Cluster(loads(20, 1), seed=1)
    for node in cluster.up():
        mass = Mass(float(node.number == 1), 0.001, (0.0,) * 5, (0,) * 5, (0,) * 5)
        node.aggregation.receive(UNKNOWN_PEER, push(EPOCH_MAX, mass, left_ms=epoch_ms(20)), 0)
        cluster.flush(node)
    cluster.run_until(INTERVAL_MS - 1)
    assert {node.aggregation._epochs.current.number for node in cluster.up()} == {EPOCH_MAX}
    cluster.run_until(INTERVAL_MS + START_DELAY_MS + epoch_ms(20))
    assert {a.epoch for a in cluster.aggregates("keys")} == {0}
    assert all(a.count == pytest.approx(20, rel=0.01) for a in cluster.aggregates("keys"))


def test_implausibly_large_mass_is_rejected() -> None:
    cluster = Cluster([Load(keys=1), Load(keys=1)], seed=1)
    node = cluster.up()[0]
    for sequence in range(4):
        bogus_mass = Mass(1.0, float(1 << 19), (0.0,) * 5, (0,) * 5, (0,) * 5)
        node.aggregation.receive(UNKNOWN_PEER, push(1, bogus_mass, sequence=sequence, left_ms=6_000), 0)
    assert current_mass(node).is_bounded
    node.aggregation.check_invariants()
