"""Probe order: the ring successor, all other members round-robin, and other zones at a bounded rate."""

from collections import Counter
from random import Random

import pytest

from kvgossip.config import Tuning
from kvgossip.model.ids import Address, Generation, ReplicaId
from kvgossip.model.member import Member, MemberClaim, MemberRow, MemberState
from kvgossip.replica.interface.outbox import Outbox
from kvgossip.replica.membership.peer_selection import CROSS_ZONE_SHARE
from kvgossip.replica.membership.swim.membership import Membership
from kvgossip.wire import messages


def member(number: int, zone: str = "") -> Member:
    return Member(
        ReplicaId(number), Generation(1), 1, f"n{number}", Address(f"n{number}:1"), f"n{number}:2", "1", zone
    )


class Prober:
    """One node whose peers acknowledge every ping immediately."""

    def __init__(self, *members: Member, local_index: int = 0) -> None:
        self.outbox = Outbox()
        rows = [MemberRow(member, MemberClaim(member.generation), 0) for member in members]
        self.membership = Membership(
            members[local_index], rows, tuning=Tuning(), rng=Random(7), outbox=self.outbox, now_ms=0
        )
        for other in members:
            self.membership.table.confirm(other.replica)

    def probe(self, seconds: int, *, dead: tuple[int, ...] = ()) -> list[ReplicaId]:
        """Run for ``seconds``, and return the targets of all pings."""
        pinged = []
        for now_ms in range(0, seconds * 1_000, 100):
            self.membership.handle_timer(now_ms)
            self.membership.check_invariants()
            for to, message in self.outbox.take():
                if isinstance(message, messages.Ping):
                    pinged.append(message.target)
                    if message.target not in dead:
                        self.membership.handle_peer_activity(message.target, now_ms)
                        fingerprint = self.membership.table.fingerprint
                        self.membership.receive(to, messages.Ack(message.sequence, fingerprint, 0), now_ms)
        return pinged


def test_every_other_probe_is_of_the_successor_and_the_others_take_turns() -> None:
    prober = Prober(*[member(number) for number in range(1, 12)], local_index=4)
    pinged = Counter(prober.probe(200))
    assert abs(pinged[ReplicaId(6)] - 110) <= 2, "half of 200, and its turns among the other ten"
    others = [count for replica, count in pinged.items() if replica != 6]
    assert len(others) == 9
    assert max(others) - min(others) <= 1


def test_ring_wraps_around_so_every_member_is_a_successor() -> None:
    members = [member(number) for number in (3, 40, 500, (1 << 64) - 1)]
    watched = [
        Counter(Prober(*members, local_index=index).probe(60)).most_common(1)[0][0] for index in range(4)
    ]
    assert watched == [40, 500, (1 << 64) - 1, 3]


def test_down_successor_is_skipped() -> None:
    prober = Prober(*[member(number) for number in range(1, 6)])
    prober.membership.table.declare(ReplicaId(2), MemberState.DOWN)
    assert Counter(prober.probe(60, dead=(2,)))[ReplicaId(3)] >= 30


@pytest.mark.slow
def test_other_zones_get_their_share_of_the_probes_and_each_member_a_turn() -> None:
    zones = ["a"] * 4 + ["b"] * 10 + ["c"] * 10
    members = [member(number, zone) for number, zone in enumerate(zones, 1)]
    pinged = Counter(Prober(*members).probe(500))
    cross_zone_count = sum(count for replica, count in pinged.items() if replica > 4)
    assert abs(cross_zone_count / pinged.total() - CROSS_ZONE_SHARE) < 0.01
    assert len(pinged) == 23


def test_node_alone_in_its_zone_always_probes_other_zones() -> None:
    pinged = Prober(*[member(number, "a" if number == 1 else "b") for number in range(1, 6)]).probe(20)
    assert len(pinged) >= 19
    assert len(set(pinged)) == 4


def test_down_member_gets_pings_rather_than_digests() -> None:
    """Sending the digests of a thousand members to a dead address every second would be expensive."""
    prober = Prober(*[member(number) for number in range(1, 20)])
    prober.membership.table.declare(ReplicaId(9), MemberState.DOWN)
    prober.membership.handle_timer(0)
    sent = [message for to, message in prober.outbox.take() if to == "n9:1"]
    assert [type(message) for message in sent if not isinstance(message, messages.MemberNews)] == [
        messages.Ping
    ]
