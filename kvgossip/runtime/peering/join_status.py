"""Tracks whether a node has joined its cluster, and the connection status of each seed.

It combines the DNS results for the seeds (``addresses/seeds.py``) with the transport's last dial result for
each address (``addresses/seed_status.py``). A *join target* is an address that an operator has passed to
``kvgossip join``. It is reported like a seed.

A *dial* is a connection attempt, and a *link* is an established connection to a peer. The *replica* is the
node's sans-I/O core, which ``Engine`` drives. It has no access to DNS or sockets, so it is told the results.
"""

import asyncio
from collections.abc import Callable, Sequence

from kvgossip.model.ids import Address
from kvgossip.node.interface.effects import MemberEvent
from kvgossip.runtime.addresses.resolver import DnsResolver
from kvgossip.runtime.addresses.seed_status import DialResult, SeedState, SeedStatus, seed_statuses
from kvgossip.runtime.addresses.seeds import SeedResolver
from kvgossip.runtime.engine import Engine
from kvgossip.runtime.member_feed import MemberEventKind, MemberFeed
from kvgossip.runtime.settings import Settings
from kvgossip.runtime.telemetry.log import Log
from kvgossip.runtime.transport.transport import Transport

PENDING_POLL_S = 0.05
OTHER_CLUSTER = (
    "it belongs to another cluster with the same name; remove it from --seeds, or run kvgossip join"
)


class JoinTracker:
    """Passes resolved seeds to the replica and reports their status. Call ``attach`` first."""

    def __init__(self, settings: Settings, resolver: DnsResolver, log: Log, member_feed: MemberFeed) -> None:
        self._seeds = SeedResolver(settings.seeds, resolver, log.write)
        # While ``are_awaited`` is set, DNS lookups are more frequent, and a name that does not resolve is
        # still listed as a seed address, so that ``--wait-for-seeds`` waits for it too.
        self._seeds.are_awaited = bool(settings.wait_for_seeds)
        self._interval_s = settings.tuning.seed_interval_ms / 1_000
        self._join_targets: list[Address] = []
        self._has_seen_member = False
        member_feed.add_hook(MemberEventKind.ALIVE, self._on_member_alive)

    def attach(self, transport: Transport, is_foreign: Callable[[Address], bool]) -> None:
        """Set the transport, and a predicate that identifies nodes of other clusters."""
        self._transport = transport
        self._is_foreign = is_foreign

    def addresses(self) -> tuple[Address, ...]:
        """Return the most recently resolved addresses of all seeds."""
        return self._seeds.addresses()

    def lookups(self) -> list[tuple[str, Sequence[Address], str]]:
        """Return ``(name, addresses, last lookup error)`` for each seed."""
        return self._seeds.lookups()

    def statuses(self) -> list[SeedStatus]:
        """Return the last dial result for each seed and each target of ``kvgossip join``."""
        lookups = self._seeds.lookups()
        join_targets = [(address, (address,), "") for address in self._join_targets]
        return seed_statuses([*lookups, *join_targets], self._last_dial_result)

    def unreached_seeds(self) -> list[str]:
        """The configured seeds, other than this node, at which no peer has been reached since the start."""
        lookups = self._seeds.lookups()
        statuses = seed_statuses(lookups, self._last_dial_result)
        unreached = []
        for (name, addresses, _), status in zip(lookups, statuses, strict=True):
            if status.result.state is SeedState.ITSELF:
                continue
            # An unresolved seed is dialed by name, so check the name too. Unlike ``state``, which describes
            # the last dial, ``was_reached`` stays True after a later failure.
            results = [self._last_dial_result(address) for address in (Address(name), *addresses)]
            if not any(result.was_reached for result in results):
                unreached.append(name)
        return unreached

    def seed_at(self, address: Address) -> str | None:
        """Return the seed or join target that resolves to ``address``, or None."""
        if address in self._join_targets:
            return address
        return next((name for name, addresses, _ in self.lookups() if address in (name, *addresses)), None)

    def was_reached(self, address: Address) -> bool:
        """Return True if a node has been reached at ``address`` since startup, even if it is down now."""
        return self._transport.last_dial_result(address).was_reached

    @property
    def has_links(self) -> bool:
        return bool(self._transport.connected_peers())

    def add_join_target(self, address: Address) -> None:
        """Record an operator's request to merge with the cluster of the node at ``address``."""
        if address not in self._join_targets and address not in self.addresses():
            self._join_targets.append(address)

    @property
    def has_joined(self) -> bool:
        """False if most members reject this node, or if it has seeds but is isolated.

        A node is isolated if it has seen no live member since startup, or if it has no links and a seed
        rejects it, as happens after the secret changes.
        """
        if self.rejection_reason is not None:
            return False
        seeds = seed_statuses(self._seeds.lookups(), self._last_dial_result)
        states = {seed.result.state for seed in seeds} - {SeedState.ITSELF}
        if SeedState.REFUSED in states and not self._transport.connected_peers():
            return False
        # ``states`` is empty if the node has no seed but itself, and so has nothing to join.
        return self._has_seen_member or not states

    @property
    def rejection_reason(self) -> str | None:
        """The reason for which most members reject this node, or None."""
        return self._transport.rejection_reason

    async def publish_seeds(self, engine: Engine, is_awaiting_seeds: Callable[[], bool]) -> None:
        """Pass seed addresses to the replica as they are resolved, until canceled.

        Three loops run concurrently:

        * ``keep_resolved`` repeats the DNS lookups, and publishes the addresses whenever they change.
        * The final loop publishes them periodically. A dial can reveal that a seed is this node itself, which
          removes it from the list without any change in DNS.
        * ``report_pending`` runs only at startup. It lets an empty replica keep waiting for a slow seed, but
          not for one that refuses connections.

        ``is_awaiting_seeds`` returns True while the replica is empty and waits for its seeds to respond.
        """

        def publish() -> None:
            # ``--wait-for-seeds`` speeds up the lookups, but only until the replica first stops waiting.
            if not is_awaiting_seeds():
                self._seeds.are_awaited = False
            engine.handle_seeds(
                [seed for seed in self._seeds.addresses() if not self._transport.is_self(seed)]
            )

        async def report_pending() -> None:
            """Tell the replica which seeds may still respond, because a lookup, dial or link is active."""
            reported = None
            while is_awaiting_seeds():
                # ``may_connect`` is True if a link is open or may still open. A refused connection or a
                # rejected handshake rules that out, but a timeout does not.
                dialing = filter(self._transport.may_connect, self._seeds.addresses())
                pending = [*self._seeds.pending_names(), *dialing]
                if pending != reported:
                    reported = pending
                    publish()
                    engine.handle_pending_seeds(pending)
                await asyncio.sleep(PENDING_POLL_S)

        async with asyncio.TaskGroup() as tasks:
            tasks.create_task(report_pending())
            tasks.create_task(self._seeds.keep_resolved(self._interval_s, publish))
            while True:
                publish()  # a seed may have turned out to be this node
                await asyncio.sleep(self._seeds.interval_s(self._interval_s))

    def _last_dial_result(self, address: Address) -> DialResult:
        result = self._transport.last_dial_result(address)
        # The transport can connect to a node that the replica then rejects for its cluster ID.
        if result.state is SeedState.REACHED and self._is_foreign(address):
            return DialResult(SeedState.REFUSED, OTHER_CLUSTER)
        return result

    def _on_member_alive(self, event: MemberEvent) -> None:
        """Only a peer can report a live member, so this event proves that the node has joined."""
        self._has_seen_member = True
