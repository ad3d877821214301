"""What a transport gets from its node: its configuration, and the callbacks through which it reports."""

import asyncio
from collections.abc import Awaitable, Callable
from dataclasses import dataclass, field
from random import Random
from typing import NamedTuple

from kvgossip.model.cluster_identity import ClusterSecret
from kvgossip.model.ids import Address
from kvgossip.replica.interface.effects import Event
from kvgossip.runtime.addresses.resolver import DnsResolver
from kvgossip.runtime.invitations.server import InvitationServer
from kvgossip.runtime.transport.fault_injection import Faults
from kvgossip.runtime.transport.handshake import PeerHello
from kvgossip.runtime.transport.wan.tuning import LinkPolicy
from kvgossip.security.tls.contexts import PortTls


@dataclass(frozen=True, slots=True)
class TransportConfig:
    secret: ClusterSecret
    rng: Random
    resolver: DnsResolver
    faults: Faults | None = None
    tls: PortTls | None = None
    rejects_public_peers: bool = False
    """If True, hosts on public IP addresses get no link and no information."""
    refuse_peer: Callable[[bool], str | None] = lambda is_on_this_host: None
    """Returns the reason for which a peer on this host, or on another one, gets no link, or None."""
    invitation_server: InvitationServer | None = None
    policy: LinkPolicy = field(default_factory=LinkPolicy)
    must_keep_link: Callable[[Address], bool] = lambda peer: False
    """Tells whether losing a frame would cost more than waiting for TCP, as during a snapshot transfer."""
    is_optional: Callable[[Address], bool] = lambda peer: False
    """Tells whether no link to an address is expected. It is dialed once, and a failure is not logged."""


class DialedEnds(NamedTuple):
    """The two ends of a connection that this node has dialed."""

    peer: PeerHello
    local_ip: str
    remote_ip: str
    seen_ip: str
    """The source address that the peer saw. It is empty if the peer runs 0.17.0."""


@dataclass(frozen=True, slots=True)
class TransportHandlers:
    """The callbacks of a transport. They must not raise."""

    receive: Callable[[Address, bytes], None]
    handle_connected: Callable[[Address], None]
    handle_send_failed: Callable[[Address], None]
    handle_event: Callable[[Event], None]
    handle_rejected: Callable[[Address], None] = lambda to: None
    """Called with the dialed address when either side rejects an outbound handshake."""
    handle_route: Callable[[DialedEnds], Awaitable[None]] = lambda route: asyncio.sleep(0)
    """Awaited before a dial opens a link. If this node's address changes meanwhile, the dial starts over."""
    handle_address_conflict: Callable[[], None] = lambda: None
    """Called when a dial is rejected because another node advertises this node's address."""
    handle_address_refused: Callable[[Address, str], None] = lambda advertised, source_ip: None
    """Called when this node refuses an authenticated process, because another has its address."""
    handle_advertised: Callable[[Address, Address], None] = lambda dialed, advertised: None
    """Called with a dialed address and the different address that the node there advertises."""
    handle_no_longer_self: Callable[[], None] = lambda: None
    """Called when an address that led to this node has stopped doing so."""
    handle_reconnected: Callable[[Address], None] = lambda to: None
    """Called after ``handle_connected`` if the previous link to the same process may have lost frames."""


class DroppedFrames:
    """Counts dropped frames, and reports their destinations in the next loop iteration.

    The report is deferred because the handler must not run inside ``Transport.send``, whose caller may be
    performing the replica's effects, and because one report per address and loop iteration is enough.
    """

    def __init__(self, handle_send_failed: Callable[[Address], None]) -> None:
        self.count = 0
        self._handle_send_failed = handle_send_failed
        self._loop = asyncio.get_running_loop()
        self._unreported: dict[Address, None] = {}
        """An ordered set."""

    def record(self, count: int, *addresses: Address) -> None:
        """Count ``count`` frames, and report a failed send to each of ``addresses``."""
        self.count += count
        for address in addresses:
            if not self._unreported:
                self._loop.call_soon(self._report)
            self._unreported[address] = None

    def _report(self) -> None:
        addresses, self._unreported = self._unreported, {}
        for address in addresses:
            self._handle_send_failed(address)
