"""Tests whether a secret mismatch is attributed to this node or to its peer."""

from contextlib import AsyncExitStack

import pytest

from kvgossip.model.ids import Address
from kvgossip.replica.interface.effects import Event
from kvgossip.runtime.transport import connection_log, peer_state
from kvgossip.runtime.transport.connection_log import DECISION_DELAY_S, SecretMismatchDetector
from kvgossip.runtime.transport.handshake import HandshakeError
from kvgossip.runtime.transport.rejection_messages import SECRETS_DIFFER, SECRETS_DIFFER_OR_INTERCEPTED
from tests.runtime.peers import NEVER_S, LoopbackPeer
from tests.waiting import until_async

ADDRESSES = [Address(f"10.0.0.{index}:7701") for index in range(1, 5)]
OLD, NEW = b"the old secret of all", b"the new secret of all"


def reject(
    detector: SecretMismatchDetector, dialed: Address, *, peer: Address | None = None, now_s: float = 0.0
) -> Event:
    """Simulate a dial that fails with a secret mismatch, and return the deferred event."""
    detector.record_rejection(dialed, HandshakeError(SECRETS_DIFFER, peer=peer))
    event = Event("peer-refused", {"peer": dialed, "reason": f"refused by the peer: {SECRETS_DIFFER}"})
    assert detector.defer(event, now_s)
    return event


def test_node_in_the_minority_logs_a_single_event() -> None:
    detector = SecretMismatchDetector()
    for address in ADDRESSES[:3]:
        reject(detector, address)
    assert not list(detector.take_events(DECISION_DELAY_S / 2, 0))
    (event,) = detector.take_events(DECISION_DELAY_S, 0)
    assert event.name == "secret-differs"
    assert event.fields == {"peers": 3, "reason": detector.minority_reason}
    reject(detector, ADDRESSES[3], now_s=DECISION_DELAY_S)
    assert not list(detector.take_events(10 * DECISION_DELAY_S, 0))


def test_node_with_enough_links_logs_each_rejection() -> None:
    detector = SecretMismatchDetector()
    events = [reject(detector, address) for address in ADDRESSES[:2]]
    assert list(detector.take_events(DECISION_DELAY_S, 2)) == events
    assert detector.minority_reason is None


def test_peer_with_two_names_counts_once() -> None:
    detector = SecretMismatchDetector()
    for name in (ADDRESSES[0], Address("n1:7701")):
        reject(detector, name, peer=ADDRESSES[0])
    assert {event.name for event in detector.take_events(DECISION_DELAY_S, 1)} == {"peer-refused"}


def test_inbound_mismatches_do_not_count() -> None:
    detector = SecretMismatchDetector()
    for address in ADDRESSES:
        assert detector.defer(Event("peer-refused", {"peer": address, "reason": SECRETS_DIFFER}), 0.0)
    assert {event.name for event in detector.take_events(DECISION_DELAY_S, 0)} == {"peer-refused"}


def test_one_way_rejection_is_logged_when_the_peer_connects() -> None:
    detector = SecretMismatchDetector()
    event = reject(detector, ADDRESSES[0])
    assert detector.record_connected(ADDRESSES[0]) == event
    assert not list(detector.take_events(DECISION_DELAY_S, 1))


def test_minority_state_clears_when_peers_connect_or_are_forgotten() -> None:
    detector = SecretMismatchDetector()
    for address in ADDRESSES[:2]:
        reject(detector, address)
    assert len(list(detector.take_events(DECISION_DELAY_S, 0))) == 1
    detector.record_connected(ADDRESSES[0])
    detector.forget(ADDRESSES[1])
    assert not list(detector.take_events(DECISION_DELAY_S, 1))
    assert detector.minority_reason is None


@pytest.mark.parametrize("reason", [SECRETS_DIFFER, SECRETS_DIFFER_OR_INTERCEPTED])
def test_message_mentions_interception_over_tls(reason: str) -> None:
    detector = SecretMismatchDetector()
    detector.record_rejection(ADDRESSES[0], HandshakeError(reason))
    detector.defer(Event("peer-refused", {"peer": ADDRESSES[0], "reason": reason}), 0.0)
    (event,) = detector.take_events(DECISION_DELAY_S, 0)
    assert ("decrypts" in str(event.fields["reason"])) == (reason == SECRETS_DIFFER_OR_INTERCEPTED)


async def test_node_without_a_secret_logs_how_to_join(monkeypatch: pytest.MonkeyPatch) -> None:
    """Its operator may not know about the secret, if the members received it by invitation."""
    monkeypatch.setattr(connection_log, "DECISION_DELAY_S", 0.1)
    async with LoopbackPeer(secret=NEW) as member, LoopbackPeer() as outsider:
        outsider.send(member)
        await until_async(lambda: outsider.event_names() == ["secret-differs"])
        assert "`kvgossip invite`" in str(outsider.transport.rejection_reason)


def test_other_rejections_are_not_deferred() -> None:
    event = Event("peer-refused", {"peer": ADDRESSES[0], "reason": "it belongs to cluster 'a'"})
    assert not SecretMismatchDetector().defer(event, 0.0)


async def test_node_that_missed_a_rotation_logs_once_and_members_name_it(
    stack: AsyncExitStack,
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr(connection_log, "DECISION_DELAY_S", NEVER_S)
    monkeypatch.setattr(peer_state, "QUEUE_TIMEOUT_S", NEVER_S)

    def has_rejections(peer: LoopbackPeer, count: int) -> bool:
        """True once ``count`` outbound and as many inbound handshakes have failed."""
        return len(peer.failed) == len(peer.transport._log._logged_rejections) == count

    members = [await stack.enter_async_context(LoopbackPeer(secret=NEW)) for _ in range(3)]
    outdated = await stack.enter_async_context(LoopbackPeer(secret=OLD))
    for member in members:
        for other in (*members, outdated):
            if other is not member:
                member.send(other)
        outdated.send(member)
    await until_async(lambda: all(len(member.connected) == 2 for member in members))
    await until_async(lambda: has_rejections(outdated, 3) and all(has_rejections(m, 1) for m in members))
    detectors = [peer.transport._log.secret_mismatch for peer in (*members, outdated)]
    for detector in detectors:
        detector._deadline_s = 0.0
    await until_async(lambda: not any(detector._deferred for detector in detectors))
    assert outdated.event_names() == ["secret-differs"]
    reason = outdated.transport.rejection_reason
    assert reason is not None
    assert "different secret" in reason
    for member in members:
        assert [(e.name, e.fields["peer"]) for e in member.events] == [("peer-refused", outdated.address)]
        assert member.transport.rejection_reason is None


async def test_node_that_missed_one_rotation_step_connects_and_both_sides_warn() -> None:
    async with LoopbackPeer(secret=OLD) as late, LoopbackPeer(secret=NEW, other_secrets=(OLD,)) as member:
        late.send(member)
        await until_async(lambda: bool(late.failed))
        member.send(late)
        await until_async(lambda: len(late.frames) == 1)
        for peer in (late, member):
            assert peer.event_names()[0] == "peer-refused"
            assert peer.transport.connected_peers()
