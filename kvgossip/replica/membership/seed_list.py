"""The node's seeds, by name: where each one leads, and which have not responded.

A seed is configured as a *name*, which resolves to addresses that are *dialed*. The node at such an address
may *advertise* a different one. Members are known by their advertised addresses, so the queries translate
between the two.

A name often has addresses at which nobody will ever respond, such as IPv6 on a LAN that does not route it. So
one response is enough, with one exception. A name that leads to several nodes, as a headless Service does,
stands for all of them, and the one that has not responded may be the only one with data.

Behind NAT, a node may be unable to dial the public addresses of its own router, which would then look like
silent seeds. Its peers therefore report their *aliases*, the pairs of dialed and advertised address. A wrong
report could hide a seed with data, so only those of open links are reported.
"""

from collections.abc import Collection, Mapping, Sequence
from ipaddress import ip_address

from kvgossip.model.ids import Address
from kvgossip.replica.membership.swim.member_table import MemberTable

ADVERTISED_MAX = 1_024
"""How many pairs of dialed and advertised address are remembered. The oldest is evicted."""
TARGETS_PER_SEED_MAX = 256
"""How many addresses to which one seed has led are remembered. The oldest is evicted."""

type SeedNames = Mapping[Address, Sequence[Address]]
"""The addresses of each seed, by name."""


class SeedList:
    def __init__(self, table: MemberTable) -> None:
        self._table = table
        self.addresses: Sequence[Address] = ()
        """The addresses to dial."""
        self._names: SeedNames = {}
        self._local: Collection[Address] = ()
        """The addresses at which the runtime has found this node itself."""
        self._advertised_by_dialed: dict[Address, Address] = {}
        self._reported: dict[Address, Address] = {}
        """The aliases of seeds that peers have reported. This node's own findings take precedence."""
        self.open_aliases: Mapping[Address, Address] = {}
        """The transport's view of the aliases whose link is still open."""
        self._targets: dict[Address, dict[Address, None]] = {}
        """For each name, the ordered set of advertised addresses to which it has led."""

    # -- queries

    def leads_to(self, address: Address) -> bool:
        """Return True if a seed leads to the node that advertises ``address``."""
        return self.is_among(address, self.addresses)

    def is_among(self, address: Address, dialed: Sequence[Address]) -> bool:
        """Return True if dialing one of ``dialed`` reaches the node that advertises ``address``."""
        return address in dialed or any(
            self._advertised_by_dialed.get(target) == address for target in dialed
        )

    def aliases_for(self, to: Address) -> list[tuple[Address, Address]]:
        """Return the aliases to report to the node that advertises ``to``, with its own first.

        The private address of a third node is left out, because it may mean another host in that network.
        """
        aliases = [pair for pair in self.open_aliases.items() if pair[1] == to or _is_public(pair[0])]
        return sorted(aliases, key=lambda pair: pair[1] != to)

    def lapsed(self) -> list[Address]:
        """Return the addresses that were aliases of a link that has closed."""
        aliases = (dialed for dialed in self.addresses if dialed in self._advertised_by_dialed)
        return [dialed for dialed in aliases if dialed not in self.open_aliases]

    def is_shared_with(self, address: Address) -> bool:
        """Return True if a seed that has led to this cluster now leads to the node at ``address``."""
        members = {self._own_address, *(peer.address for peer in self._table.live())} - {address}
        return any(
            self.is_among(address, addresses) and not members.isdisjoint(self._targets.get(name, ()))
            for name, addresses in self._names.items()
        )

    def has_reached(self, responders: Collection[Address]) -> bool:
        """Return True if some seed leads to one of ``responders``, or to this node."""
        return any(self._find_nodes(addresses, responders) for addresses in self._names.values())

    def names_a_member(self) -> bool:
        """Return True if a seed has the address or the host name of a member, even of one that is down."""
        members = [peer.member for peer in self._table.peers.values()]
        hosts = {_short_host(member.peer) for member in members} | {member.name for member in members}
        has_address = self.has_reached({member.peer for member in members})
        return has_address or any(_short_host(name) in hosts for name in self._names)

    def silent(self, responders: Collection[Address] = ()) -> list[Address]:
        """Return the addresses from which a response is still needed, now that ``responders`` have responded.

        Without responders, those are all the addresses that may lead to another node.
        """
        found = [(addresses, self._find_nodes(addresses, responders)) for addresses in self._names.values()]
        has_found_peer = any(node != self._own_address for _, nodes in found for node in nodes.values())
        silent: dict[Address, None] = {}
        for addresses, nodes in found:
            # The name is that of one host. If it has led only to this node, it may instead stand for the
            # whole cluster, unless other seeds do.
            if has_found_peer and len(set(nodes.values())) == 1:
                continue
            silent.update(dict.fromkeys(missing_addresses(addresses, nodes)))
        return list(silent)

    def silent_among(self, candidates: Sequence[Address], responders: Collection[Address]) -> list[Address]:
        """Apply ``silent`` to ``candidates``, which may include names that have not been resolved yet."""
        silent = self.silent(responders)
        known = {address for addresses in self._names.values() for address in addresses}
        return [address for address in candidates if address in silent or address not in known]

    def describe(self, dialed: Sequence[Address]) -> list[str]:
        """Name the seeds with these addresses. An address is shown only if it is one of several nodes."""
        descriptions: dict[str, None] = {}
        for address in dialed:
            name = next((name for name, addresses in self._names.items() if address in addresses), address)
            is_whole_seed = set(self._names.get(name, ())) <= set(dialed)
            descriptions[name if is_whole_seed else f"{name} at {address}"] = None
        return list(descriptions)

    # -- inputs

    def replace(self, addresses: Sequence[Address], names: SeedNames) -> None:
        """An address that is in ``names`` but not in ``addresses`` leads to this node."""
        named = {address for several in names.values() for address in several}
        self.addresses, self._local = tuple(addresses), named - set(addresses)
        self._reported = {dialed: target for dialed, target in self._reported.items() if dialed in addresses}
        self._names = {**names, **{address: (address,) for address in addresses if address not in named}}
        for name, several in self._names.items():
            for address in several:
                self._record_target(name, self._target_of(address))

    def record_sender(self, address: Address) -> None:
        """Record that a node advertises ``address``, which therefore no longer leads to another one."""
        self._advertised_by_dialed.pop(address, None)
        self._reported.pop(address, None)

    def record_reported(self, dialed: Address, advertised: Address) -> None:
        if dialed in self.addresses:
            self._record_target_of_names(dialed, advertised)
            self._reported[dialed] = advertised

    def record_advertised(self, dialed: Address, advertised: Address) -> None:
        self._record_target_of_names(dialed, advertised)
        self._advertised_by_dialed[dialed] = advertised
        if len(self._advertised_by_dialed) > ADVERTISED_MAX:
            del self._advertised_by_dialed[next(iter(self._advertised_by_dialed))]

    def check_invariants(self) -> None:
        assert len(self._advertised_by_dialed) <= ADVERTISED_MAX

    # -- private

    @property
    def _own_address(self) -> Address:
        return self._table.local_member.peer

    def _find_nodes(
        self, addresses: Sequence[Address], responders: Collection[Address]
    ) -> dict[Address, Address]:
        """Map each of ``addresses`` that leads to a responder or to this node to that node."""
        targets = {
            address: address if address in responders else self._target_of(address) for address in addresses
        }
        return {
            address: target
            for address, target in targets.items()
            if target in responders or target == self._own_address
        }

    def _target_of(self, dialed: Address) -> Address:
        if dialed == self._own_address or dialed in self._local:
            return self._own_address
        return self._advertised_by_dialed.get(dialed, self._reported.get(dialed, dialed))

    def _record_target_of_names(self, dialed: Address, target: Address) -> None:
        for name, addresses in self._names.items():
            if dialed in addresses:
                self._record_target(name, target)

    def _record_target(self, name: Address, target: Address) -> None:
        targets = self._targets.setdefault(name, {})
        targets[target] = None
        if len(targets) > TARGETS_PER_SEED_MAX:
            del targets[next(iter(targets))]


def missing_addresses(addresses: Sequence[Address], reached: Collection[Address]) -> list[Address]:
    """Return the addresses of one name that may belong to nodes other than those at ``reached``.

    One IP version is enough, because a name lists the same hosts in both.
    """
    if not reached:
        return list(addresses)
    missing_by_version = (
        [address for address in addresses if _is_ipv6(address) == is_ipv6 and address not in reached]
        for is_ipv6 in sorted(set(map(_is_ipv6, reached)))
    )
    return min(missing_by_version, key=len)


def _short_host(address: Address) -> str:
    """Return a host name without its domain, or an IP address with its port."""
    host = address.rpartition(":")[0]
    return address if _is_ipv6(address) or host.rpartition(".")[2].isdigit() else host.partition(".")[0]


def _is_public(address: Address) -> bool:
    try:
        return ip_address(address.rpartition(":")[0].strip("[]")).is_global
    except ValueError:  # it is a name
        return False


def _is_ipv6(address: Address) -> bool:
    return address.startswith("[")
