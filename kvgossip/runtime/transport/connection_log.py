"""Logs connection events without repeating them.

A misconfigured peer reconnects every few seconds, so a rejection or a missing encryption is logged only if
its reason differs from the last one for that peer. Events about a wrong secret are deferred until it is clear
which side has it.
"""

import asyncio
from collections.abc import Callable, Iterator

from kvgossip.errors import REJECTED_BY_PREFIX
from kvgossip.model.cluster_identity import ClusterSecret
from kvgossip.model.ids import Address
from kvgossip.replica.interface.effects import Event
from kvgossip.runtime.transport.handshake import HandshakeError, TlsMode, encryption_remedy
from kvgossip.runtime.transport.link import Link
from kvgossip.runtime.transport.peer_state import PEERS_MAX, PeerState
from kvgossip.runtime.transport.rejection_messages import (
    RELEASE_IS_OUTDATED,
    is_secret_mismatch,
    wrong_secret_reason,
)
from kvgossip.security.tls.contexts import PortTls

LOGGED_REJECTIONS_MAX = 256

DECISION_DELAY_S = 2.0
"""How long rejections are deferred. A healthy node has connected to other members by then."""


class ConnectionLog:
    def __init__(
        self, handle_event: Callable[[Event], None], secret: ClusterSecret, tls: PortTls | None
    ) -> None:
        self._handle_event = handle_event
        self._tls = tls
        self._loop = asyncio.get_running_loop()
        self._logged_rejections: dict[str, str] = {}
        """The last reason for each peer's label (its address or IP address), oldest first."""
        self._logged_unencrypted: dict[Address, str] = {}
        """The last remedy for each peer, oldest first."""
        # A node without a secret file has the default keys, which are derived from the cluster name alone.
        has_secret = secret.handshake_key != ClusterSecret.derive(secret.cluster).handshake_key
        self.secret_mismatch = SecretMismatchDetector(has_secret=has_secret)

    def record_rejection(self, label: str, error: HandshakeError) -> None:
        """Log the rejection of an inbound connection or of a recheck, unless it repeats the last one."""
        if self._logged_rejections.pop(label, None) != error.reason:
            self.write("peer-refused", label, describe_rejection(error))
        self._logged_rejections[label] = error.reason
        if len(self._logged_rejections) > LOGGED_REJECTIONS_MAX:
            del self._logged_rejections[next(iter(self._logged_rejections))]

    def forget_rejection(self, label: str) -> None:
        self._logged_rejections.pop(label, None)

    def record_connected(self, peer: PeerState) -> None:
        """Log the recovery of a peer whose failure was logged, and allow its next failure to be logged."""
        deferred_rejection = self.secret_mismatch.record_connected(peer.address)
        if deferred_rejection is not None:
            self._handle_event(deferred_rejection)
        self.forget_rejection(peer.address)
        if peer.logged_error:
            peer.logged_error = ""
            self.write("peer-reached", peer.address, "the link is now open")

    def flush_deferred(self, now_s: float, *, link_count: int) -> None:
        for event in self.secret_mismatch.take_events(now_s, link_count):
            self._handle_event(event)

    def warn_if_unencrypted(self, link: Link) -> None:
        """Log once, with the fix, that a link is unencrypted although this node supports TLS."""
        address = link.peer.address
        if self._tls is None or link.is_encrypted:
            self._logged_unencrypted.pop(address, None)
            return
        remedy = encryption_remedy(TlsMode.from_config(self._tls), TlsMode.from_nonce(link.peer.nonce))
        if self._logged_unencrypted.get(address) != remedy:
            reason = f"traffic to and from this peer is not encrypted: {remedy}"
            self.write("peer-without-tls", address, reason)
            self._logged_unencrypted[address] = remedy
            if len(self._logged_unencrypted) > PEERS_MAX:
                del self._logged_unencrypted[next(iter(self._logged_unencrypted))]

    def write(self, name: str, peer: str, reason: str) -> None:
        event = Event(name, {"peer": peer, "reason": reason})
        if not self.secret_mismatch.defer(event, self._loop.time()):
            self._handle_event(event)
        if RELEASE_IS_OUTDATED in reason:  # alerts about outdated nodes may match either event
            self._handle_event(Event("release-refused", event.fields))


def describe_rejection(error: HandshakeError) -> str:
    rejecter = "the peer" if error.is_from_peer else "this node"
    return f"{REJECTED_BY_PREFIX}{rejecter}: {error.reason}"


class SecretMismatchDetector:
    """Decides whether this node or its peer has the wrong secret, so that the log names the right one.

    A node that missed a secret rotation is rejected by every member. Logging each rejection would hide that
    the node itself is misconfigured, so these events are deferred briefly. If the dialed peers with a
    different secret then outnumber the open links, this node is in the minority and logs a single
    ``secret-differs`` event. Otherwise it logs each rejection.

    Only outbound connections count, because any host can connect with a wrong secret.
    """

    def __init__(self, *, has_secret: bool = True) -> None:
        """``has_secret`` is False if this node uses the default secret."""
        self._has_secret = has_secret
        self.minority_reason: str | None = None
        """A human-readable explanation, set while most dialed peers have a different secret."""
        self._mismatched: dict[Address, Address] = {}
        """Maps the dialed address of each peer with a different secret to its advertised address."""
        self._deferred: dict[str, Event] = {}
        self._deadline_s = 0.0

    @property
    def is_active(self) -> bool:
        """True while ``take_events`` may have events to emit or a diagnosis to clear."""
        return bool(self._deferred) or self.minority_reason is not None

    def record_rejection(self, dialed: Address, error: HandshakeError) -> None:
        """Record a failed outbound handshake."""
        self.forget(dialed)
        if is_secret_mismatch(error.reason):
            self._mismatched[dialed] = error.peer or dialed

    def record_connected(self, advertised: Address) -> Event | None:
        """Record an open link, and return the peer's deferred rejection, if any, to be logged first.

        That rejection is still worth logging: if two nodes can connect in only one direction, one of them has
        missed a step of a secret rotation and lacks the other's primary secret.
        """
        for dialed in [dialed for dialed, peer in self._mismatched.items() if advertised in (dialed, peer)]:
            self.forget(dialed)
        return self._deferred.pop(advertised, None)

    def forget(self, dialed: Address) -> None:
        self._mismatched.pop(dialed, None)

    def defer(self, event: Event, now_s: float) -> bool:
        """Absorb ``event`` if it reports a secret mismatch. Return False if the caller should log it."""
        if not is_secret_mismatch(str(event.fields["reason"])):
            return False
        if self.minority_reason is None:
            if not self._deferred:
                self._deadline_s = now_s + DECISION_DELAY_S
            self._deferred[str(event.fields["peer"])] = event
        return True

    def take_events(self, now_s: float, link_count: int) -> Iterator[Event]:
        """Yield the events that are ready to log. Call this several times per second."""
        mismatch_count = len(set(self._mismatched.values()))
        if mismatch_count <= link_count:
            self.minority_reason = None
        if not self._deferred or now_s < self._deadline_s:
            return
        deferred, self._deferred = self._deferred, {}
        if mismatch_count > link_count:
            reasons = [str(event.fields["reason"]) for event in deferred.values()]
            self.minority_reason = wrong_secret_reason(reasons, has_secret=self._has_secret)
            yield Event("secret-differs", {"peers": mismatch_count, "reason": self.minority_reason})
        else:
            yield from deferred.values()
