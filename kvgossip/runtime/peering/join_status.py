"""Tracks whether a node has joined its cluster, from the DNS and dial results of its seeds."""

from dataclasses import replace
from shlex import quote

from kvgossip.model.ids import Address
from kvgossip.replica.interface.effects import MemberEvent
from kvgossip.replica.membership.outdated_peers import OUTDATED_RELEASE
from kvgossip.replica.membership.seed_list import missing_addresses
from kvgossip.replica.replica import Replica
from kvgossip.runtime.addresses.seeds import DialResult, SeedResolver, SeedState, SeedStatus, seed_statuses
from kvgossip.runtime.streams.member_feed import MemberEventKind, MemberFeed
from kvgossip.runtime.transport.transport import Transport

OTHER_CLUSTER = (
    "it belongs to another cluster with the same name; remove it from --seeds, or run kvgossip join"
)
LOST_SEED_REMEDY = "if it is gone for good, remove it from --seeds, because this node is the only member"


class JoinTracker:
    """Reports the status of the seeds and join targets. Call ``attach`` first."""

    def __init__(self, seeds: SeedResolver, member_feed: MemberFeed) -> None:
        self.seeds = seeds
        self._join_targets: list[Address] = []
        self._has_seen_member = False
        member_feed.add_hook(MemberEventKind.ALIVE, self._on_member_alive)

    def attach(self, transport: Transport, replica: Replica) -> None:
        """Set the transport, and the replica, which may refuse a node that the transport has reached."""
        self._transport = transport
        self._replica = replica

    def statuses(self) -> list[SeedStatus]:
        seeds = seed_statuses(self.seeds.lookups(), self._last_dial_result)
        if self._replica.is_only_member and not self._replica.is_only_local_node:
            seeds = [_advise_removal(seed) for seed in seeds]
        join_targets = [(address, (address,), "") for address in self._join_targets]
        return [*seeds, *seed_statuses(join_targets, self._last_dial_result)]

    def unreached_seeds(self) -> list[str]:
        """The configured seeds, other than this node, at which no peer has been reached since the start."""
        lookups = self.seeds.lookups()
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
        lookups = self.seeds.lookups()
        return next((name for name, addresses, _ in lookups if address in (name, *addresses)), None)

    def is_redundant(self, address: Address) -> bool:
        """Return True if ``address`` belongs to a seed whose nodes have all been found at other addresses."""
        for _, addresses, _ in self.seeds.lookups():
            if address in addresses:
                found = [a for a in addresses if self.was_reached(a) or self._transport.is_self(a)]
                is_one_host = len(found) == 1 and self.has_links
                return is_one_host or address not in missing_addresses(addresses, found)
        return False

    def was_reached(self, address: Address) -> bool:
        """Return True if a node has been reached at ``address`` since startup, even if it is down now."""
        return self._transport.last_dial_result(address).was_reached

    @property
    def has_links(self) -> bool:
        return bool(self._transport.connected_peers())

    def add_join_target(self, address: Address) -> None:
        if address not in self._join_targets and address not in self.seeds.addresses():
            self._join_targets.append(address)

    @property
    def has_joined(self) -> bool:
        """False if most members reject this node, or if it has seeds but is isolated.

        A node is isolated if it has seen no live member since startup, or if it has no links and a seed
        rejects it, as happens after the secret changes.
        """
        if self._transport.rejection_reason is not None:
            return False
        seeds = seed_statuses(self.seeds.lookups(), self._last_dial_result)
        states = {seed.result.state for seed in seeds} - {SeedState.ITSELF}
        if SeedState.REFUSED in states and not self._transport.connected_peers():
            return False
        # ``states`` is empty if the node has no seed but itself, and so has nothing to join.
        return self._has_seen_member or not states or self._replica.is_only_local_node

    def _last_dial_result(self, address: Address) -> DialResult:
        result = self._transport.last_dial_result(address)
        # The transport can connect to a node that this node then rejects for its cluster ID or release.
        if result.state is SeedState.REACHED and self._replica.peers.cluster_check.foreign_nodes.is_at(
            address
        ):
            return DialResult(SeedState.REFUSED, f"{OTHER_CLUSTER} {quote(address)}")
        if result.state is SeedState.REACHED and self._replica.peers.cluster_check.outdated_peers.is_at(
            address
        ):
            return DialResult(SeedState.REFUSED, OUTDATED_RELEASE)
        return result

    def _on_member_alive(self, event: MemberEvent) -> None:
        """Only a peer can report a live member, so this event proves that the node has joined."""
        self._has_seen_member = True


def _advise_removal(seed: SeedStatus) -> SeedStatus:
    result = seed.result
    if result.state not in (SeedState.UNREACHABLE, SeedState.UNRESOLVED):
        return seed
    return replace(seed, result=replace(result, reason=f"{result.reason}; {LOST_SEED_REMEDY}"))
