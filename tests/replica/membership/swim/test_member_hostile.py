"""A faulty member that has the cluster secret: its forgeries last only until they are refuted.

The tests inject that member's frames into the membership simulator. All other nodes run the real protocol.
"""

from collections import Counter
from collections.abc import Callable
from dataclasses import replace
from functools import partial

import pytest

from kvgossip.config import MEMBERS_MAX
from kvgossip.errors import EncodingError
from kvgossip.model.ids import Address, Generation, ReplicaId
from kvgossip.model.member import INCARNATION_MAX, MemberClaim, MemberState
from kvgossip.replica.membership.swim import member_table
from kvgossip.replica.membership.swim.dissemination import QUEUED_MEMBERS_MAX
from kvgossip.wire import codec, messages
from tests.simulation.swim.cluster import MemberCluster
from tests.simulation.swim.node import MemberNode
from tests.suites import cases

REFUTED_MS = 1_000
"""The time in which a refutation reaches all members on a healthy network."""
THIRD_PARTY = Address("203.0.113.9:443")


class ByzantineCluster:
    """Ten simulated nodes, of which the last is faulty."""

    def __init__(self, seed: int = 1) -> None:
        self.cluster = MemberCluster(10, seed)
        self.cluster.run(6_000)
        self.victim, self.faulty = self.cluster.nodes[3], self.cluster.nodes[-1]
        self.honest = self.cluster.nodes[:-1]

    def send_to_all(self, message: messages.Message, excluded: MemberNode | None = None) -> None:
        for node in self.honest:
            if node is not excluded:
                self.cluster.inject(self.faulty.address, node.address, codec.encode(message))

    def absent_ms(self, inject: Callable[[], None], duration_ms: int = 30_000) -> int:
        """Return the longest time for which one honest node considered another absent."""
        inject()
        absent: Counter[tuple[ReplicaId, ReplicaId]] = Counter()
        for _ in range(duration_ms // 50):
            self.cluster.run(50)
            for a in self.honest:
                for b in self.honest:
                    if a is not b and a.state_of(b.replica) not in (MemberState.ALIVE, MemberState.SUSPECT):
                        absent[(a.replica, b.replica)] += 50
        return max(absent.values(), default=0)

    def check(self) -> None:
        """Check the invariants, and that all members are alive again."""
        self.cluster.check()
        assert self.cluster.run_until(self.cluster.all_alive, 10_000) is not None


def claim(
    node: MemberNode, state: MemberState, *, incarnation: int = 0, generation: int = 1
) -> messages.MemberNews:
    member_claim = MemberClaim(Generation(generation), incarnation, state)
    return messages.MemberNews((), (messages.Claim(node.replica, member_claim, ReplicaId(0)),))


@pytest.mark.parametrize("state", [MemberState.SUSPECT, MemberState.DOWN])
def test_false_suspect_or_down_claim_never_removes_a_live_node(state: MemberState) -> None:
    scenario = ByzantineCluster()
    assert scenario.absent_ms(lambda: scenario.send_to_all(claim(scenario.victim, state))) == 0
    assert scenario.victim.incarnation >= 1
    scenario.check()


@pytest.mark.parametrize("state", [MemberState.LEFT, MemberState.FORGOTTEN])
def test_false_left_claim_is_refuted_promptly(state: MemberState) -> None:
    """This holds even if the claim is not sent to the victim."""
    scenario = ByzantineCluster()
    absent_ms = scenario.absent_ms(
        lambda: scenario.send_to_all(claim(scenario.victim, state), excluded=scenario.victim)
    )
    assert absent_ms <= REFUTED_MS
    scenario.check()


@pytest.mark.slow
def test_repeated_false_claims_are_each_refuted() -> None:
    scenario = ByzantineCluster()
    for incarnation in range(20):
        false_claim = claim(
            scenario.victim, MemberState.DOWN, incarnation=scenario.victim.incarnation + incarnation
        )
        assert scenario.absent_ms(partial(scenario.send_to_all, false_claim), 500) == 0
    scenario.cluster.run(3_000)
    scenario.check()


def test_replayed_old_claim_has_no_effect() -> None:
    scenario = ByzantineCluster()
    old = claim(scenario.victim, MemberState.DOWN)
    scenario.send_to_all(old)
    scenario.cluster.run(10_000)
    incarnation = scenario.victim.incarnation
    before = len(scenario.cluster.table_changes)
    for _ in range(20):
        scenario.send_to_all(old)
        scenario.cluster.run(200)
    assert scenario.victim.incarnation == incarnation
    assert len(scenario.cluster.table_changes) == before


def test_out_of_range_incarnation_fails_to_decode() -> None:
    scenario = ByzantineCluster()
    fits = codec.encode(claim(scenario.victim, MemberState.DOWN, incarnation=INCARNATION_MAX))
    assert codec.decode(fits) is not None
    for incarnation in (INCARNATION_MAX + 1, 1 << 63):
        with pytest.raises(EncodingError):
            codec.decode(codec.encode(claim(scenario.victim, MemberState.DOWN, incarnation=incarnation)))


@cases("state", [MemberState.ALIVE, MemberState.SUSPECT, MemberState.DOWN, MemberState.LEFT], quick=1)
def test_claim_with_the_maximum_incarnation_does_not_remove_a_live_node(state: MemberState) -> None:
    """The victim cannot outrank it, so it reports a clone. The replica then takes a new identity."""
    scenario = ByzantineCluster()
    false_claim = claim(scenario.victim, state, incarnation=INCARNATION_MAX)
    if state is MemberState.LEFT:
        scenario.send_to_all(false_claim)
        scenario.cluster.run(2_000)
        assert scenario.victim.membership.table.clone_detected
        return
    assert scenario.absent_ms(lambda: scenario.send_to_all(false_claim)) == 0
    scenario.cluster.check()


def test_forged_later_generation_triggers_clone_detection() -> None:
    """The replica then takes a new ID, as it does for a real clone of its directory."""
    scenario = ByzantineCluster()
    forged = replace(scenario.victim.me, generation=Generation(9))
    record = messages.MemberRecord(forged, MemberClaim(forged.generation))
    absent_ms = scenario.absent_ms(lambda: scenario.send_to_all(messages.MemberNews((record,), ())), 10_000)
    assert scenario.victim.membership.table.clone_detected
    assert absent_ms == 0, "its address is the same, and it answers there"
    scenario.cluster.check()


@pytest.mark.slow
def test_fake_members_cause_little_traffic_to_a_third_party() -> None:
    """Fifty fake members share the address of a third party.

    It gets updates and pings until they are declared down, and then an occasional ping. A real node sends
    none of this before the other side has proven that it has the cluster secret.
    """
    scenario = ByzantineCluster()
    fake_records = []
    for number in range(50):
        fake = replace(
            scenario.victim.me,
            replica=ReplicaId(10_000 + number),
            name=f"ghost-{number}",
            peer=THIRD_PARTY,
        )
        fake_records.append(messages.MemberRecord(fake, MemberClaim(fake.generation)))
    scenario.send_to_all(messages.MemberNews(tuple(fake_records), ()))
    scenario.cluster.run(60_000)
    sent = scenario.cluster.sent_to[THIRD_PARTY] / 60 / len(scenario.honest)
    assert 0 < sent <= 1_000, f"{sent:.0f} bytes/s a node"
    scenario.cluster.run(20_000)  # they make the cluster large, so the first of them get several probes
    before = scenario.cluster.sent_to[THIRD_PARTY]
    scenario.cluster.run(60_000)
    later = (scenario.cluster.sent_to[THIRD_PARTY] - before) / 60 / len(scenario.honest)
    assert later <= 100, f"{later:.0f} bytes/s a node"
    scenario.check()


def fake_members(scenario: ByzantineCluster, first: int, count: int) -> messages.MemberNews:
    """Members that do not exist, each at an address of its own."""
    records = []
    for number in range(first, first + count):
        address = Address(f"198.51.{number >> 8 & 255}.{number & 255}:7001")
        fake = replace(
            scenario.faulty.me, replica=ReplicaId(10_000 + number), name=f"ghost-{number}", peer=address
        )
        records.append(messages.MemberRecord(fake, MemberClaim(fake.generation)))
    return messages.MemberNews(tuple(records), ())


@pytest.mark.slow
def test_flood_of_fake_members_fills_a_bounded_table_and_evicts_no_real_one(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    """A real node can join again as soon as the fake members have been declared down."""
    limit = 60
    monkeypatch.setattr(member_table, "MEMBERS_MAX", limit)
    scenario = ByzantineCluster()
    for first in range(0, 2_000, 20):
        scenario.send_to_all(fake_members(scenario, first, 20))
        scenario.cluster.run(50)
        assert all(len(node.membership.table.peers) <= limit for node in scenario.honest)
        assert all(
            a.sees_alive(b.replica, Generation(1))
            for a in scenario.honest
            for b in scenario.honest
            if a is not b
        )
    assert all(node.membership.table.rejected_count for node in scenario.honest)
    scenario.check()
    scenario.cluster.run(60_000)
    new = scenario.cluster.join()
    scenario.check()
    assert all(node.state_of(new.replica) is MemberState.ALIVE for node in scenario.honest)
    assert len(new.membership.table.peers) <= limit
    scenario.cluster.run(10_000)
    before = scenario.cluster.sent_bytes()
    scenario.cluster.run(20_000)
    sent = (scenario.cluster.sent_bytes() - before) / 20 / len(scenario.cluster.nodes)
    assert sent <= 2_000, f"{sent:.0f} bytes/s a node although nothing happens"


@pytest.mark.slow
def test_a_hundred_thousand_invented_members_cost_one_node_a_bounded_amount_of_memory() -> None:
    scenario = ByzantineCluster()
    membership = scenario.victim.membership
    for first in range(0, 100_000, 50):
        membership.receive(
            scenario.faulty.address, fake_members(scenario, first, 50), scenario.cluster.now_ms
        )
    assert len(membership.table.peers) == MEMBERS_MAX
    assert membership.table.rejected_count == 100_000 - (MEMBERS_MAX - 9)
    assert len(membership.updates) <= QUEUED_MEMBERS_MAX
    assert len(membership.failure_detector.order._urgent) <= MEMBERS_MAX
    membership.check_invariants()


def test_a_forged_record_of_a_live_node_that_moves_it_elsewhere_is_corrected() -> None:
    scenario = ByzantineCluster()
    moved = replace(scenario.victim.me, version=scenario.victim.me.version + 5, peer=THIRD_PARTY)
    record = messages.MemberRecord(moved, MemberClaim(moved.generation))
    assert scenario.absent_ms(lambda: scenario.send_to_all(messages.MemberNews((record,), ()))) == 0
    for node in scenario.honest:
        if node is not scenario.victim:
            found = node.membership.table.find(scenario.victim.replica)
            assert found is not None
            assert found.peer == scenario.victim.address
    scenario.check()


@pytest.mark.slow
def test_pings_on_behalf_of_a_faulty_member_are_bounded() -> None:
    """Each ping-req causes one ping to a member, and requests beyond the limit are dropped."""
    scenario = ByzantineCluster()
    before = scenario.cluster.sent_to[scenario.victim.address]
    helper = scenario.honest[0]
    for sequence in range(5_000):
        request = codec.encode(messages.PingReq(sequence, scenario.victim.replica))
        scenario.cluster.inject(scenario.faulty.address, helper.address, request)
    scenario.cluster.crash(scenario.victim)
    scenario.cluster.run(300)
    assert scenario.cluster.sent_to[scenario.victim.address] - before <= 64 * 40


def test_corrupted_membership_frames_crash_no_node() -> None:
    scenario = ByzantineCluster()
    rng = scenario.cluster.rng
    frames = [
        codec.encode(claim(scenario.victim, MemberState.DOWN)),
        codec.encode(messages.MemberSyn((), True)),
        codec.encode(messages.PingReq(7, ReplicaId(77))),
    ]
    for _ in range(3_000):
        data = bytearray(rng.choice(frames))
        for _ in range(rng.randrange(1, 4)):
            data[rng.randrange(len(data))] = rng.randrange(256)
        try:
            message = codec.decode(bytes(data))
        except EncodingError:
            continue
        if isinstance(
            message,
            messages.MemberNews
            | messages.MemberSyn
            | messages.Ping
            | messages.Ack
            | messages.PingReq
            | messages.Nack,
        ):
            target = rng.choice(scenario.honest)
            scenario.cluster.inject(scenario.faulty.address, target.address, codec.encode(message))
            scenario.cluster.run(10)
    scenario.cluster.run(10_000)
    scenario.cluster.check()
