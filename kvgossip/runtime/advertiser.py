"""What a node advertises to others: what its settings say, or else where others are likely to find it.

At the start its seeds tell that (``place_by_seeds.py``), later the peers that it meets (``whereabouts.py``).
Here are the occasions to ask, and what follows from the answers.
"""

import asyncio
from collections.abc import Callable, Sequence
from contextlib import suppress
from typing import NamedTuple

from kvgossip.model.ids import Address
from kvgossip.node.interface.effects import Event
from kvgossip.node.replica import Replica
from kvgossip.runtime.addresses.address_discovery import AddressDiscovery, address_towards
from kvgossip.runtime.addresses.address_from_seeds import OwnAddress, place_by_seeds
from kvgossip.runtime.addresses.endpoint import Endpoint, EndpointError, is_only_here
from kvgossip.runtime.addresses.interfaces import is_own_address
from kvgossip.runtime.addresses.resolver import Names
from kvgossip.runtime.clock import read_now
from kvgossip.runtime.engine import Engine
from kvgossip.runtime.settings import Settings
from kvgossip.runtime.telemetry.log import Log
from kvgossip.runtime.transport.rejection_messages import leave_loopback
from kvgossip.runtime.transport.transport import Transport

Lookups = Callable[[], list[tuple[str, Sequence[Address], str]]]
TOLD_MAX = 4_096
_BY_HOST_NAME = "that is its host name"


class Advertised(NamedTuple):
    """What a node tells others of itself when it starts."""

    peer: Address
    api: Address
    reason: str
    """Why it chose the address for other nodes; empty if the settings say it."""


async def advertised_at_start(
    settings: Settings, names: Names, peer_bound: Endpoint, api_bound: Endpoint | None
) -> Advertised:
    """``peer_bound`` and ``api_bound``: where the ports were found to be.

    Looks up the seeds for a second at most. Raises ``SettingsError``.
    """
    peer, api = settings.peer_address(peer_bound), settings.api_address(api_bound)
    if not settings.guesses_peer_host:
        return Advertised(peer, api, "")
    endpoint = Endpoint.parse(peer)
    place = await place_by_seeds(
        settings.seeds, endpoint.port, names, knows_host_name=settings.peer_listen is not None
    ) or OwnAddress(endpoint.host, _BY_HOST_NAME)
    peer = endpoint._replace(host=place.host).address
    if settings.guesses_api_host:
        api = Endpoint.parse(api)._replace(host=place.host).address
    reason = (
        f"this node listens for peers on port {endpoint.port} and advertises {peer}, because"
        f" {place.because}; override this with --advertise-peer"
    )
    return Advertised(peer, api, reason)


class Advertising:
    """Moves a node to another address if its peers do not find it at the one that it advertises."""

    def __init__(
        self, settings: Settings, seeds: Lookups, replica: Replica, engine: Engine, log: Log
    ) -> None:
        """``seeds`` tells what is behind each seed."""
        self._settings = settings
        self._seeds = seeds
        self._replica = replica
        self._engine = engine
        self._log = log
        self._whereabouts: AddressDiscovery | None = None
        self._found_at: Endpoint | None = None
        self._is_shared = False
        self._told: set[Address] = set()
        """Peers of which the log has that loopback is advertised."""
        self._meetings: set[asyncio.Task[None]] = set()

    def attach(self, transport: Transport, advertised: Advertised) -> None:
        """Begin to ask the peers of ``transport``, if the settings do not say what to advertise."""
        self._transport = transport
        self._address = advertised.peer
        if advertised.reason:
            host = Endpoint.parse(advertised.peer).host
            self._whereabouts = AddressDiscovery(host, transport.name_question.ask, self._move_host)
            self._log.write(Event("advertised", {"peer": advertised.peer, "reason": advertised.reason}))

    def handle_connected(self, to: Address) -> None:
        """There is a link to the peer at ``to``."""
        ends = self._transport.ends_of(to)
        if ends is not None:
            here, there = ends
            self._check_loopback(to, there)
            with suppress(EndpointError):  # a peer may advertise any text
                self._meet(Endpoint(there, Endpoint.parse(to).port), here)

    def handle_refused(self, to: Address) -> None:
        """It may be another machine with the same host name. That one can be asked as well."""
        endpoint = Endpoint.parse(to)
        if endpoint.is_numeric:
            with suppress(OSError):
                self._meet(endpoint, address_towards(*endpoint))

    def handle_found(self, dialled: str) -> None:
        """A member has reached this node as ``dialled``. That counts if a seed stands for it."""
        for seed, addresses, _ in self._seeds():
            if dialled in (seed, *addresses):
                self._found_at = Endpoint.parse(seed if len(addresses) <= 1 else dialled)
                self._leave_shared_address()

    def handle_same_address(self) -> None:
        """Another node has this node's address, too.

        So both are behind address translation, where machines often have equal addresses.
        """
        self._is_shared = True
        self._leave_shared_address()

    def _leave_shared_address(self) -> None:
        """Advertise the seed at which members find this node. They were told to find it there.

        Only if its own address is another one's too: a seed may also lead to several nodes by turns.
        """
        if self._is_shared and self._found_at and self._whereabouts and self._whereabouts.settle():
            self._move(
                self._found_at, "another node has the same address, and peers reach this node at the new one"
            )

    async def stop(self) -> None:
        """Ask nobody any more."""
        meetings = list(self._meetings)
        for meeting in meetings:
            meeting.cancel()
        await asyncio.gather(*meetings, return_exceptions=True)

    def _check_loopback(self, to: Address, there: str) -> None:
        """Say so if one of two nodes on different machines tells the other to find it on loopback.

        ``there``: the numeric host of the peer. The link works, but nobody else can open another one.
        """
        me = self._address
        if not (is_only_here(me) or is_only_here(to)) or is_own_address(there) or to in self._told:
            return
        who, found = ("this node", me) if is_only_here(me) else ("it", to)
        reason = (
            f"{who} advertises the loopback address {found}, which other hosts cannot reach;"
            f" {leave_loopback('it')}"
        )
        self._log.write(Event("loopback-advertised", {"peer": to, "reason": reason}))
        if len(self._told) < TOLD_MAX:
            self._told.add(to)

    def _meet(self, peer: Endpoint, here: str) -> None:
        if self._whereabouts is not None:
            meeting = asyncio.create_task(self._whereabouts.meet(peer, here))
            self._meetings.add(meeting)
            meeting.add_done_callback(self._meetings.discard)

    def _move_host(self, host: str, reason: str) -> None:
        self._move(Endpoint.parse(self._address)._replace(host=host), reason)

    def _move(self, to: Endpoint, reason: str) -> None:
        """Advertise this from now on, wherever nothing else was asked for."""
        api = self._replica.members(read_now())[0].member.api
        if self._settings.guesses_api_host:
            api = str(Endpoint.parse(api)._replace(host=to.host))
        self._address = to.address
        self._engine.move(to.address, api)
        self._transport.move(to.address)
        self._log.write(Event("advertised", {"peer": to.address, "api": api, "reason": reason}))
