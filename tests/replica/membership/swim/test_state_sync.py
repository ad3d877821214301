"""Member table sync: bounded messages, recent changes first, and no resurrection of forgotten members."""

from dataclasses import replace

import pytest

from kvgossip.config import Tuning
from kvgossip.model.ids import Address, Generation, ReplicaId
from kvgossip.model.member import (
    ADDRESS_CHARS_MAX,
    HEALTH_PROBLEM_CHARS_MAX,
    HEALTH_PROBLEMS_MAX,
    INCARNATION_MAX,
    METRIC_VALUE_MAX,
    NODE_NAME_CHARS_MAX,
    TAG_KEY_CHARS_MAX,
    TAG_VALUE_CHARS_MAX,
    TAGS_MAX,
    VERSION_MAX,
    ZONE_CHARS_MAX,
    Load,
    Member,
    MemberClaim,
    MemberState,
)
from kvgossip.replica.membership.swim.dissemination import CLAIM_BYTES, record_bytes
from kvgossip.replica.membership.swim.state_sync import DIGEST_BYTES, REQUESTED_MAX
from kvgossip.wire import codec, messages
from tests.replica.membership.swim.tables import (
    ALIVE,
    DOWN,
    FORGOTTEN,
    SUSPECT,
    SwimNode,
    claim,
    connected_nodes,
    deliver_all,
    member,
    member_claim,
    record,
    update_message,
)

BYTES_MAX = Tuning().member_message_bytes_max


def digest(number: int, *, version: int = 1, state: MemberClaim | None = None) -> messages.MemberDigest:
    return messages.MemberDigest(ReplicaId(number), version, state or member_claim())


def largest_member(number: int, letter: str = "x") -> Member:
    return Member(
        replica=ReplicaId((1 << 64) - 1 - number),
        generation=Generation((1 << 32) - 1),
        version=VERSION_MAX - number % 2,
        name=letter * NODE_NAME_CHARS_MAX,
        peer=Address(f"{number}{letter * ADDRESS_CHARS_MAX}"[:ADDRESS_CHARS_MAX]),
        api=letter * ADDRESS_CHARS_MAX,
        software=letter * NODE_NAME_CHARS_MAX,
        zone=letter * ZONE_CHARS_MAX,
        features=(1 << 16) - 1,
        load=Load(*(METRIC_VALUE_MAX,) * 5),
        root=(1 << 128) - 1,
    )


# -- bounds --------------------------------------------------------------------------------------------------


@pytest.mark.slow
@pytest.mark.parametrize("letter", [pytest.param("x", marks=pytest.mark.nightly), "🜚"])
def test_no_message_exceeds_its_bound_with_2000_members_with_the_longest_records(letter: str) -> None:
    """``SwimNode`` checks the size of every message."""
    members = [largest_member(number, letter) for number in range(2_000)]
    node1, node2 = SwimNode(members[0], *members[1:1_500]), SwimNode(members[1], members[0], *members[500:])
    for node, other in ((node1, node2), (node2, node1)):
        before = len(node.known_ids())
        for now_ms in range(0, 3_000, 1_000):
            node.membership.state_sync.begin(other.address)
            deliver_all([node1, node2], now_ms, checks_each=False)
        assert len(node.known_ids()) > before


def test_size_estimates_are_upper_bounds() -> None:
    largest_claim = MemberClaim(Generation((1 << 32) - 1), INCARNATION_MAX, MemberState.FORGOTTEN)
    last = ReplicaId((1 << 64) - 1)
    empty = len(codec.encode(messages.MemberNews((), ())))
    assert (
        len(codec.encode(messages.MemberNews((), (messages.Claim(last, largest_claim, last),)))) - empty
        <= CLAIM_BYTES
    )
    digests = (messages.MemberDigest(last, VERSION_MAX, largest_claim),)
    assert len(codec.encode(messages.MemberSyn(digests, True))) - empty <= DIGEST_BYTES
    for letter in ("x", "🜚"):
        tag = (letter * TAG_KEY_CHARS_MAX, letter * TAG_VALUE_CHARS_MAX)
        largest = replace(
            largest_member(1, letter),
            tags=(tag,) * TAGS_MAX,
            health_problems=(letter * HEALTH_PROBLEM_CHARS_MAX,) * HEALTH_PROBLEMS_MAX,
        )
        encoded = codec.encode(
            messages.MemberNews((messages.MemberRecord(largest, replace(largest_claim)),), ())
        )
        assert len(encoded) - empty <= record_bytes(largest)


def test_response_to_a_thousand_unknown_digests_is_bounded() -> None:
    node, peer = SwimNode(1), SwimNode(2)
    digests = tuple(digest((1 << 63) + i) for i in range(messages.MEMBER_ITEMS_MAX))
    node.membership.receive(peer.address, messages.MemberSyn(digests, False), 0)
    [(_, ack)] = node.sent()
    assert isinstance(ack, messages.MemberAck)
    assert len(ack.requested) == REQUESTED_MAX
    assert len(codec.encode(ack)) <= BYTES_MAX


def test_response_to_a_request_for_all_records_is_bounded() -> None:
    node, peer = SwimNode(1, *[largest_member(i) for i in range(500)]), SwimNode(2)
    all_ids = tuple(p.member.replica for p in node.table.known())
    node.membership.receive(peer.address, messages.MemberAck((), (), (), all_ids, False), 0)
    [(_, ack2)] = node.sent()
    assert isinstance(ack2, messages.MemberAck2)
    assert ack2.records
    assert len(codec.encode(ack2)) <= BYTES_MAX


def test_forgotten_members_take_no_space_in_the_digests() -> None:
    node = SwimNode(1, *[member(i) for i in range(2, 1_000)])
    for number in range(2, 900):
        node.table.declare(ReplicaId(number), FORGOTTEN)
    node.membership.state_sync.begin(Address("n2:1"))
    [(_, syn)] = node.sent()
    assert isinstance(syn, messages.MemberSyn)
    assert syn.is_complete
    assert {item.replica for item in syn.digests} == {1, *range(900, 1_000)}


# -- freshest first ------------------------------------------------------------------------------------------


def test_partial_digests_include_the_local_node_and_recent_changes() -> None:
    node = SwimNode(1, *[member(i) for i in range(2, 1_000)])
    changed = range(500, 540)
    for number in changed:
        node.table.suspect(ReplicaId(number), 0)
    mentioned = []
    for _ in range(30):
        node.membership.state_sync.begin(Address("n2:1"))
        [(_, syn)] = node.sent()
        assert isinstance(syn, messages.MemberSyn)
        assert not syn.is_complete
        assert len(codec.encode(syn)) <= BYTES_MAX // 2
        mentioned.append({item.replica for item in syn.digests})
    for replicas in mentioned:
        assert {1, *changed} <= replicas
    assert len(set.union(*mentioned)) > 800, "the rest is random: all come in their turn"


@pytest.mark.slow
def test_a_joiner_of_a_cluster_of_1000_learns_all_in_bounded_messages() -> None:
    seed = SwimNode(1, *[member(i) for i in range(2, 1_001)])
    joiner = SwimNode(5_000)
    joiner.membership.state_sync.begin(seed.address)
    assert deliver_all([seed, joiner], 0, checks_each=False) < 1_000
    assert len(joiner.known_ids()) > 900, "it goes on while there are strangers in what is shown to it"
    for now_ms in range(1_000, 40_000, 1_000):
        joiner.membership.state_sync.begin(seed.address)
        deliver_all([seed, joiner], now_ms, checks_each=False)
    assert joiner.known_ids() == set(range(1, 1_001))
    assert seed.known_ids() == {*range(2, 1_001), 5_000}


def test_two_tables_that_differ_in_one_of_1000_members_agree_after_one_exchange() -> None:
    """The row that changed is among the freshest."""
    node1, node2 = (SwimNode(i, *[member(j) for j in range(1, 1_001) if j != i]) for i in (1, 2))
    node1.table.declare(ReplicaId(777), DOWN)
    node1.membership.state_sync.begin(node2.address)
    assert deliver_all([node1, node2], 0) <= 3
    assert node2.state_of(777) is SUSPECT, "it is told of; each node looks for itself"


# -- reconciliation


def test_tables_that_agree_exchange_a_syn_and_an_empty_ack() -> None:
    node1, node2 = connected_nodes(1, 2)
    node1.membership.state_sync.begin(node2.address)
    [(_, syn)] = node1.sent()
    node2.receive(node1, syn, 0)
    assert node2.sent() == [(node1.address, messages.MemberAck((), (), (), (), False))]


def test_newer_records_flow_in_both_directions() -> None:
    node1 = SwimNode(1, member(2), member(3, version=7), member(4))
    node2 = SwimNode(2, member(1), member(3), member(4, version=9))
    node1.membership.state_sync.begin(node2.address)
    deliver_all([node1, node2], 0)
    for node in (node1, node2):
        assert [node.table.peers[ReplicaId(i)].member.version for i in (3, 4)] == [7, 9]
    assert node1.table.fingerprint == node2.table.fingerprint


def test_generation_takes_precedence_over_version() -> None:
    """A restart outranks any number of changes before it."""
    node1 = SwimNode(1, member(2), member(3, generation=2, version=1))
    node2 = SwimNode(2, member(1), member(3, generation=1, version=900))
    node2.table.merge_claim(claim(3, SUSPECT, incarnation=800), 0)
    node2.membership.state_sync.begin(node1.address)
    deliver_all([node1, node2], 0)
    for node in (node1, node2):
        peer = node.table.peers[ReplicaId(3)]
        assert (peer.member.generation, peer.member.version) == (2, 1)
        assert peer.claim == member_claim(ALIVE, generation=2)


def test_a_claim_alone_travels_without_its_record() -> None:
    node1, node2 = connected_nodes(1, 2, 3)[:2]
    node1.table.suspect(ReplicaId(3), 0)
    node1.membership.state_sync.begin(node2.address)
    [(_, syn)] = node1.sent()
    node2.receive(node1, syn, 0)
    assert node2.state_of(3) is SUSPECT, "the digest said it"
    node2.table.merge_claim(claim(3, ALIVE, incarnation=1), 0)
    node2.sent()
    node2.receive(node1, syn, 0)
    [(_, ack)] = [(to, item) for to, item in node2.sent() if isinstance(item, messages.MemberAck)]
    assert ack == messages.MemberAck((), (), (claim(3, ALIVE, incarnation=1),), (), False)


def test_stale_peer_does_not_resurrect_a_forgotten_member() -> None:
    node1, node2, *_ = connected_nodes(1, 2, 3)
    node1.table.declare(ReplicaId(3), DOWN)
    node1.membership.forget(ReplicaId(3))
    for initiator, other in ((node1, node2), (node2, node1)):
        initiator.membership.state_sync.begin(other.address)
        deliver_all([node1, node2], 0)
        assert 3 not in node1.known_ids()
    node1.receive(node2, update_message(record(member(3))), 0)
    assert 3 not in node1.known_ids()
    assert 3 not in node2.known_ids(), "and it hears of it"


@pytest.mark.parametrize("newer", [member(3, version=2), member(3, generation=2)])
def test_a_peer_with_an_older_record_hears_that_a_member_is_forgotten(newer: Member) -> None:
    node1, node2 = SwimNode(1, member(2), newer), SwimNode(2, member(1), member(3))
    node1.table.declare(ReplicaId(3), FORGOTTEN)
    node2.membership.state_sync.begin(node1.address)
    deliver_all([node1, node2], 0)
    assert 3 not in node2.known_ids()


def test_a_peer_with_an_older_record_keeps_a_member_that_has_refuted_being_forgotten() -> None:
    node1, node2 = SwimNode(1, member(2), member(3, version=2)), SwimNode(2, member(1), member(3))
    node1.table.declare(ReplicaId(3), FORGOTTEN)
    node2.table.merge_claim(claim(3, ALIVE, incarnation=1), 0)
    node2.membership.state_sync.begin(node1.address)
    deliver_all([node1, node2], 0)
    assert node1.state_of(3) is node2.state_of(3) is ALIVE


def test_unknown_forgotten_member_is_not_requested() -> None:
    node, peer = SwimNode(1), SwimNode(2)
    forgotten_digest = digest(3, state=member_claim(FORGOTTEN))
    node.membership.receive(peer.address, messages.MemberSyn((digest(2), forgotten_digest), False), 0)
    acks = [message for _, message in node.sent() if isinstance(message, messages.MemberAck)]
    assert [ack.requested for ack in acks] == [(2,)]


def test_a_forgotten_member_that_starts_again_is_a_member_again() -> None:
    node1 = connected_nodes(1, 2, 3)[0]
    node1.table.declare(ReplicaId(3), DOWN)
    node1.membership.forget(ReplicaId(3))
    restarted = SwimNode(member(3, generation=2))
    node1.membership.handle_handshake(restarted.address, restarted.replica)
    deliver_all([node1, restarted], 0)
    assert node1.live() == {2, 3}


def test_tables_that_differ_are_compared_at_most_once_an_interval() -> None:
    node, peer = connected_nodes(1, 2)
    sync_times_ms = []
    for now_ms in range(0, 5_000, 50):
        node.membership.receive(peer.address, messages.Ack(9, node.table.fingerprint ^ 1, 0), now_ms)
        sync_times_ms += [now_ms for _, message in node.sent() if isinstance(message, messages.MemberSyn)]
    assert sync_times_ms == [0, 1_000, 2_000, 3_000, 4_000]
    node.membership.receive(peer.address, messages.Ack(9, node.table.fingerprint, 0), 9_000)
    assert node.sent() == []


def test_response_that_changes_nothing_does_not_restart_the_sync() -> None:
    """A peer that always sets ``has_more`` must not cause an endless loop."""
    node, peer = connected_nodes(1, 2)
    node.membership.receive(peer.address, messages.MemberAck((), (), (), (), True), 0)
    assert node.sent() == []
