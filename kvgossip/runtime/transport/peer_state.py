"""The peer table, and the state of each peer: its send queue, its link and its recent dial failures."""

import asyncio
from collections.abc import Callable
from dataclasses import dataclass
from math import inf
from random import Random

from kvgossip.model.ids import Address
from kvgossip.runtime.transport.link import Link
from kvgossip.runtime.transport.send_queue import ByteBudget, SendQueue

PEERS_MAX = 4_096
"""The size limit of the peer table. Further peers are rejected."""
QUEUE_TIMEOUT_S = 2.0
"""How long queued frames wait for a link. The dial itself may take longer."""
QUEUE_TIMEOUT_LAG_FACTOR = 10
"""Extends the queue timeout by this multiple of the event loop lag.

Opening a link takes six steps, and on an overloaded host the lag delays each of them.
"""
ERROR_REPEATS_TO_LOG = 3
"""A changed error is logged once this many consecutive dials have failed with it."""
REDIAL_WINDOW_S = 60.0
"""A peer is redialed for this long after the last frame addressed to it."""


@dataclass(slots=True)
class PeerState:
    """The send queue, link and dial state of one peer, under its advertised or dialed address."""

    address: Address
    queue: SendQueue
    next_dial_s: float
    needed_until_s: float = 0.0
    """The time of the last frame addressed to the peer, plus ``REDIAL_WINDOW_S``."""
    link: Link | None = None
    lost_instance: bytes = b""
    """The instance ID of the peer if its last link ended abruptly, until another link opens."""
    dials_in_flight: int = 0
    last_dial_s: float = -inf
    waiting_since_s: float | None = None
    """When frames started waiting for a link, or None if none are waiting."""
    drops_frames: bool = False
    """True from a failed dial, a queue timeout or the loss of a silent link, until a link opens."""
    is_worth_waiting_for: bool = True
    """Whether a starting node should still expect a response from this peer, if it is a seed.

    A refused connection or a rejected handshake rules that out, but a timeout or address conflict does not.
    """
    logged_error: str = ""
    """The most recently logged error, or empty if the peer is healthy."""
    last_error: str = ""
    """Why the last dial failed, or empty once a link is open."""
    error_repeats: int = 0
    """The number of consecutive dials that failed with ``last_error``."""

    @property
    def is_dialing(self) -> bool:
        return self.dials_in_flight > 0

    def record_failure(self, reason: str, *, is_rejection: bool) -> bool:
        """Record a failed dial. Return True if ``reason`` should be logged.

        Dials to an unreachable peer fail with varying errors. The first error is logged, but a different
        error only if it repeats, or if it is a rejected handshake (``is_rejection``).
        """
        self.error_repeats = self.error_repeats + 1 if reason == self.last_error else 1
        self.last_error = reason
        is_stable = is_rejection or not self.logged_error or self.error_repeats >= ERROR_REPEATS_TO_LOG
        if reason == self.logged_error or not is_stable:
            return False
        self.logged_error = reason
        return True

    def clear_failure(self) -> None:
        """Accept frames again and cancel the queue timeout, because a link has opened."""
        self.drops_frames = False
        self.last_error = ""
        self.waiting_since_s = None

    def schedule_dial(self, rng: Random, *, since_s: float, delay_s: float) -> None:
        self.next_dial_s = since_s + delay_s * rng.uniform(0.75, 1.25)

    def has_queue_timed_out(self, now_s: float, lag_s: float) -> bool:
        """Return True if queued frames have waited too long for a link, allowing for the loop lag."""
        wait_s = QUEUE_TIMEOUT_S + QUEUE_TIMEOUT_LAG_FACTOR * lag_s
        return self.waiting_since_s is not None and now_s >= self.waiting_since_s + wait_s

    def is_expected(self, now_s: float) -> bool:
        """Return False if no recent frame was addressed to the peer, or only as a stopped member."""
        return now_s < self.needed_until_s

    def is_needed(self, now_s: float) -> bool:
        return bool(self.queue) or self.is_expected(now_s)

    def is_due(self, now_s: float) -> bool:
        return self.link is None and not self.is_dialing and now_s >= self.next_dial_s


@dataclass(frozen=True, slots=True)
class LinkState:
    """The status of the link to a peer, or the last connection error if there is no link."""

    is_open: bool = False
    is_encrypted: bool = False
    last_error: str = ""
    is_compressed: bool = False
    """Whether this node currently compresses what it sends on the link."""
    congestion_control: str | None = None
    bbr_error: str = ""
    """Why the kernel refused BBR although the link is slow."""
    min_round_trip_s: float = 0.0
    """The kernel's recent minimum, or 0 if it is unknown."""

    @staticmethod
    def from_peer(peer: PeerState) -> LinkState:
        if peer.link is None:
            return LinkState(last_error=peer.last_error)
        tuner = peer.link.tuner
        return LinkState(
            is_open=True,
            is_encrypted=peer.link.is_encrypted,
            last_error=peer.last_error,
            is_compressed=tuner.is_compressing,
            congestion_control=tuner.congestion_control,
            bbr_error=tuner.bbr_error,
            min_round_trip_s=tuner.min_round_trip_s,
        )


class PeerTable(dict[Address, PeerState]):
    def __init__(self, local_address: Address, *, on_added: Callable[[], None]) -> None:
        super().__init__()
        self.aliases: dict[Address, Address] = {}
        """Maps each alias to the advertised address of its peer."""
        self.advertised = local_address
        """The address that this node currently advertises."""
        self.local_addresses = {local_address}
        """This node's advertised address, and any others that led to it when they were last dialed."""
        self._on_added = on_added
        self._byte_budget = ByteBudget()
        self._loop = asyncio.get_running_loop()

    def resolve(self, address: Address) -> Address:
        return self.aliases.get(address, address)

    def is_redirected(self, address: Address) -> bool:
        """Return True if ``address`` is an alias, or leads to this node without being advertised by it."""
        return address != self.advertised and (address in self.aliases or address in self.local_addresses)

    def get_or_create(self, name: Address) -> PeerState | None:
        """Return the peer for an address or alias, or None if it is this node or the table is full."""
        address = self.aliases.get(name, name)
        peer = self.get(address)
        if peer is None and address not in self.local_addresses and len(self) < PEERS_MAX:
            peer = PeerState(address, SendQueue(self._byte_budget), next_dial_s=self._loop.time())
            self[address] = peer
            self._on_added()
        return peer

    def was_removed(self, peer: PeerState) -> bool:
        """Return True if ``peer`` has left the table, for example because its address became an alias."""
        return self.get(peer.address) is not peer

    def link_to(self, address: Address) -> Link | None:
        peer = self.get(address)
        return peer.link if peer is not None else None

    def open_links(self) -> list[Link]:
        return [peer.link for peer in self.values() if peer.link is not None]

    def addresses_of(self, peer: PeerState) -> list[Address]:
        return [peer.address, *self._aliases_of(peer)]

    def remove_aliases_of(self, peer: PeerState) -> None:
        for alias in self._aliases_of(peer):
            del self.aliases[alias]

    def _aliases_of(self, peer: PeerState) -> list[Address]:
        return [alias for alias, address in self.aliases.items() if address == peer.address]
