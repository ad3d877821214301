"""Derives from the member table what the replication log and gossip need to know about the peers.

In a small cluster, a node pushes its own writes to every peer from an in-memory *replication log*, and
*replays* the missed ones to a peer that returns. A member's ``peer`` is its address, and ``features`` is its
*feature level*, a number that says which protocol extensions its release supports.
"""

from collections.abc import Sequence

from xxhash import xxh3_64_intdigest

from kvgossip.config import BACKLOG_SINCE
from kvgossip.model.ids import Address, ReplicaId
from kvgossip.model.member import Member
from kvgossip.protocol.gossip.log_cursor import LogPeer
from kvgossip.protocol.swim.member_table import MemberTable

# One feature level introduced both of these extensions.
WAIT_HINTS_SINCE = BACKLOG_SINCE
"""From this feature level on, a peer understands a replay push that says when the next one is due."""
PARALLEL_FETCHES_SINCE = BACKLOG_SINCE
"""From this feature level on, a peer can fetch several large entries at once without timing out."""


def serial_fetchers(live: Sequence[Member]) -> set[Address]:
    """Return the peers that must be offered one large entry at a time (release 0.3.0 and earlier)."""
    return {member.peer for member in live if member.features < PARALLEL_FETCHES_SINCE}


def log_peers(local_member: Member, live: Sequence[Member]) -> list[LogPeer]:
    """Return the peers to which the replication log pushes, one per address.

    A node that was wiped rejoins with a new replica ID, so two live members can briefly share an address.
    Sorting makes the choice between them deterministic.
    """
    by_address: dict[Address, LogPeer] = {}
    for member in sorted(live, key=lambda member: (member.peer, member.replica)):
        address = member.peer
        # A member at this node's own address is its predecessor, whose data directory was deleted.
        if address != local_member.peer:
            supports_wait_hint = member.features >= WAIT_HINTS_SINCE
            by_address[address] = LogPeer(address, member.replica, supports_wait_hint)
    return list(by_address.values())


def down_replicas(table: MemberTable, live: Sequence[Member]) -> list[ReplicaId]:
    """Return the members that are expected to return. The log retains the writes that they miss."""
    live_ids = {member.replica for member in live}
    expected_ids = [peer.member.replica for peer in table.expected_members()]
    return [replica for replica in expected_ids if replica not in live_ids]


def members_fingerprint(members: Sequence[Member]) -> int:
    """Hash a set of members, so that two nodes can check that "all peers" means the same to both.

    Addresses are included, because a node started from a copy of another's data directory briefly shares its
    replica ID.
    """
    names = sorted(f"{member.peer} {member.replica}" for member in members)
    fingerprint: int = xxh3_64_intdigest("\n".join(names).encode())
    return fingerprint
