"""Who is said to have the wrong secret: this node, or the one that it refuses."""

import asyncio
from contextlib import AsyncExitStack

import pytest

from kvgossip.model.ids import Address
from kvgossip.node.interface.effects import Event
from kvgossip.runtime.event_loop import run
from kvgossip.runtime.transport import secret_mismatch as module
from kvgossip.runtime.transport.handshake import HandshakeError
from kvgossip.runtime.transport.rejection_messages import SECRETS_DIFFER, SECRETS_DIFFER_OR_TAPPED
from kvgossip.runtime.transport.secret_mismatch import VOTE_S, SecretVote
from tests.runtime.peers import Peer, until

ADDRESSES = [Address(f"10.0.0.{number}:7701") for number in range(1, 5)]
OLD, NEW = b"the old secret of all", b"the new secret of all"


def refuse(vote: SecretVote, dialled: Address, *, peer: Address | None = None, now_s: float = 0.0) -> Event:
    """A try to reach a peer ends with another secret; the event that waits."""
    vote.note_refused(dialled, HandshakeError(SECRETS_DIFFER, peer=peer))
    event = Event("peer-refused", {"peer": dialled, "reason": f"refused by the peer: {SECRETS_DIFFER}"})
    assert vote.holds_back(event, now_s)
    return event


def test_a_node_that_most_refuse_says_so_once_for_all() -> None:
    vote = SecretVote()
    for address in ADDRESSES[:3]:
        refuse(vote, address)
    assert not list(vote.take_events(VOTE_S / 2, 0))
    (event,) = vote.take_events(VOTE_S, 0)
    assert event.name == "secret-differs"
    assert event.fields == {"peers": 3, "reason": vote.outvoted_because}
    refuse(vote, ADDRESSES[3], now_s=VOTE_S)
    assert not list(vote.take_events(10 * VOTE_S, 0))


def test_a_node_with_links_names_each_that_it_refuses() -> None:
    vote = SecretVote()
    events = [refuse(vote, address) for address in ADDRESSES[:2]]
    assert list(vote.take_events(VOTE_S, 2)) == events
    assert vote.outvoted_because is None


def test_a_peer_with_two_names_has_one_vote() -> None:
    vote = SecretVote()
    for name in (ADDRESSES[0], Address("n1:7701")):
        refuse(vote, name, peer=ADDRESSES[0])
    assert {event.name for event in vote.take_events(VOTE_S, 1)} == {"peer-refused"}


def test_whoever_connects_with_a_wrong_secret_has_no_vote() -> None:
    vote = SecretVote()
    for address in ADDRESSES:
        assert vote.holds_back(Event("peer-refused", {"peer": address, "reason": SECRETS_DIFFER}), 0.0)
    assert {event.name for event in vote.take_events(VOTE_S, 0)} == {"peer-refused"}


def test_a_peer_that_refused_from_one_side_and_is_reached_from_the_other_is_named_at_once() -> None:
    vote = SecretVote()
    event = refuse(vote, ADDRESSES[0])
    assert vote.note_reached(ADDRESSES[0]) == event
    assert not list(vote.take_events(VOTE_S, 1))


def test_the_vote_is_over_when_peers_are_reached_or_not_wanted_any_more() -> None:
    vote = SecretVote()
    for address in ADDRESSES[:2]:
        refuse(vote, address)
    assert len(list(vote.take_events(VOTE_S, 0))) == 1
    vote.note_reached(ADDRESSES[0])
    vote.forget(ADDRESSES[1])
    assert not list(vote.take_events(VOTE_S, 1))
    assert vote.outvoted_because is None


@pytest.mark.parametrize("reason", [SECRETS_DIFFER, SECRETS_DIFFER_OR_TAPPED])
def test_over_tls_the_line_names_the_other_cause_as_well(reason: str) -> None:
    vote = SecretVote()
    vote.note_refused(ADDRESSES[0], HandshakeError(reason))
    vote.holds_back(Event("peer-refused", {"peer": ADDRESSES[0], "reason": reason}), 0.0)
    (event,) = vote.take_events(VOTE_S, 0)
    assert ("decrypts" in str(event.fields["reason"])) == (reason == SECRETS_DIFFER_OR_TAPPED)


def test_a_node_without_a_secret_is_told_how_to_join(monkeypatch: pytest.MonkeyPatch) -> None:
    """Its people may never have heard of a secret: an invitation brought it to the members."""
    monkeypatch.setattr(module, "VOTE_S", 0.1)

    async def main() -> None:
        async with Peer(secret=NEW) as member, Peer() as stranger:
            stranger.send(member)
            await until(lambda: stranger.event_names() == ["secret-differs"])
            assert (
                "this node has none; join a new node with the command that `kvgossip invite` prints"
                in str(stranger.transport.refused_because)
            )

    run(main())


def test_other_refusals_do_not_wait() -> None:
    event = Event("peer-refused", {"peer": ADDRESSES[0], "reason": "it belongs to cluster 'a'"})
    assert not SecretVote().holds_back(event, 0.0)


def test_a_node_that_missed_the_change_has_one_line_and_one_reason_and_the_members_name_it(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr(module, "VOTE_S", 0.3)

    async def main() -> None:
        async with AsyncExitStack() as stack:
            members = [await stack.enter_async_context(Peer(secret=NEW)) for _ in range(3)]
            away = await stack.enter_async_context(Peer(secret=OLD))
            for member in members:
                for other in (*members, away):
                    if other is not member:
                        member.send(other)
                away.send(member)
            await until(lambda: bool(away.events) and all(member.events for member in members))
            await asyncio.sleep(0.3)  # there could be more
            assert away.event_names() == ["secret-differs"]
            because = away.transport.refused_because
            assert because is not None
            assert "the other nodes have a different secret" in because
            for member in members:
                assert [(e.name, e.fields["peer"]) for e in member.events] == [("peer-refused", away.address)]
                assert member.transport.refused_because is None

    run(main())


def test_a_node_that_missed_one_step_is_linked_and_both_logs_say_that_something_differs() -> None:
    async def main() -> None:
        async with Peer(secret=OLD) as late, Peer(secret=NEW, others=(OLD,)) as member:
            late.send(member)
            await until(lambda: bool(late.failed))
            member.send(late)
            await until(lambda: len(late.frames) == 1)
            for peer in (late, member):
                assert peer.event_names()[0] == "peer-refused"
                assert peer.transport.linked()

    run(main())
