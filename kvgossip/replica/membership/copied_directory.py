"""Keeps a node on a copy of a data directory away from the cluster that the original belongs to.

The copy lists the original's members. If it is a test copy and dials one, its deletes empty that cluster.
A directory is *marked* as a copy if both its inode and its node's address have changed since the last run:

    same inode, any address      The directory was renamed, or its container has a new address.
    new inode, same address      The directory was put back in its place, where the members dial it anyway.
    new inode, new address       A copy.

The mark holds the *inherited* addresses: those of the original and of its members. While it lasts, the node:

* sends nothing to an inherited address, unless a seed or a ``join`` leads there;
* admits only known members, because a new one would learn the inherited addresses and dial them.

The mark ends when the node admits its cluster at an inherited address, or when no member that counts is left
at one. A member that answers at a new address does not end it, because that may be another copy.
"""

from kvgossip.model.ids import Address
from kvgossip.replica.membership.cluster_check import ClusterCheck
from kvgossip.replica.membership.swim.member_table import MemberTable
from kvgossip.replica.writes.group_commit import GroupCommit
from kvgossip.wire.messages import Hello

META_COPY = "copy"
"""The inherited addresses, one per line. The original's is the first."""


class CopiedDirectory:
    def __init__(
        self,
        table: MemberTable,
        cluster_check: ClusterCheck,
        group_commit: GroupCommit,
        *,
        original: Address | None,
    ) -> None:
        """``original`` is the address of the last run, if that was in another directory."""
        self._table = table
        self._cluster_check = cluster_check
        self._group_commit = group_commit
        stored = (group_commit.find_meta(META_COPY) or b"").decode(errors="replace")
        self._inherited = [Address(line) for line in stored.splitlines()]
        own_address = table.local_member.peer
        if original is not None and original != own_address:
            members = (peer.address for peer in table.counted_members())
            self._inherited = list(dict.fromkeys([*self._inherited, original, *members]))
        if self._inherited[:1] == [own_address]:  # the copy has taken the original's place
            self._unmark()
        self.unmark_if_unused()
        self.stage()  # in the commit that stores the new location

    @property
    def is_marked(self) -> bool:
        return bool(self._inherited)

    def may_send(self, to: Address) -> bool:
        return to not in self._inherited or self._cluster_check.is_contact(to)

    def screen(self, sender: Address, hello: Hello) -> bool:
        """Return False if the Hello must be ignored. One from the original cluster may end the mark."""
        if not self._inherited:
            return True
        check, table = self._cluster_check, self._table
        is_for_another_member = hello.seeks_stopped_member or table.local_member.peer in self._inherited
        if is_for_another_member and not check.is_contact(sender):
            return False
        is_member = hello.sender.replica in table.peers
        is_same_cluster = hello.cluster == check.local_cluster.identity.id
        # An empty node that has this one as its seed takes the cluster ID too, but remains incomplete.
        is_requested = is_same_cluster and check.is_join_target(sender) and not hello.incomplete_version
        if is_requested or (sender in self._inherited and (is_member or is_same_cluster)):
            self._unmark()
            return True
        return is_member

    def unmark_if_unused(self) -> None:
        """End the mark if all members at inherited addresses have moved or were forgotten."""
        if self._inherited and all(
            peer.address not in self._inherited for peer in self._table.counted_members()
        ):
            self._unmark()

    def stage(self) -> None:
        if self._inherited:
            self._group_commit.stage_meta(META_COPY, "\n".join(self._inherited).encode())
        elif self._group_commit.find_meta(META_COPY) is not None:
            self._group_commit.stage_meta(META_COPY, None)

    def _unmark(self) -> None:
        self._inherited = []
        self.stage()
