"""Decides whether a node that knows no members is a cluster of one, or may still have a cluster to find.

While it may, it does not know the cluster's size. It then confirms no majority, collects no garbage, and does
not trust its own clock for expiry.

A node without members waits for each address at which it may find *its own* cluster:

* Its seeds, unless it has already been a complete member of a cluster with data. Such a node has no members
  left only because all were forgotten, and its seeds cannot change its cluster (``merge_rule.py``).
* The target of a ``join`` that it was given while it was empty, until it has joined. For a node with data,
  the target is a second cluster.

The local discovery ports of an embedded node are seeds at which no node need ever run, so one failed attempt
ends the wait for each.
"""

from typing import NamedTuple

from kvgossip.model.ids import Address
from kvgossip.replica.membership.cluster_check import ClusterCheck
from kvgossip.replica.membership.swim.member_table import MemberTable


class AwaitedContacts(NamedTuple):
    seeds: tuple[str, ...] = ()
    """By name, as configured."""
    join_targets: tuple[Address, ...] = ()


class ClusterSearch:
    def __init__(
        self,
        table: MemberTable,
        cluster_check: ClusterCheck,
        *,
        scans_local_ports: bool,
        may_have_lost_members: bool,
    ) -> None:
        """``may_have_lost_members`` is True if damage to the store may explain an empty member table."""
        self._table = table
        self._cluster_check = cluster_check
        self._discovery = cluster_check.seed_discovery
        self._scans_local_ports = scans_local_ports
        self._may_have_lost_members = may_have_lost_members
        self._tried_ports: set[Address] = set()

    def handle_send_failed(self, to: Address) -> None:
        if self._scans_local_ports and to in self._discovery.seeds.addresses:
            self._tried_ports.add(to)

    def awaited(self, *, is_incomplete: bool) -> AwaitedContacts:
        """Return what this node waits for. ``is_incomplete`` is True if it knows of data that it lacks."""
        if self._table.peers:
            return AwaitedContacts()
        check, discovery = self._cluster_check, self._discovery
        seeds = discovery.seeds.silent()
        targets = [target for target in check.join_targets if target != self._table.local_member.peer]
        if not is_incomplete:
            if discovery.is_settled and discovery.has_ever_had_data and not self._may_have_lost_members:
                return AwaitedContacts()
            seeds = [seed for seed in seeds if seed not in self._tried_ports]
            targets = [
                target
                for target in targets
                if target in check.first_join_targets and check.join_targets[target] is None
            ]
        return AwaitedContacts(tuple(discovery.seeds.describe(seeds)), tuple(targets))
