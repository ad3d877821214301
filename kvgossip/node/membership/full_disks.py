"""Members that report a full disk. They discard values, so they are sent only deletes.

This module filters rumors and log pushes; ``protocol/anti_entropy/full_disk_filter.py`` filters exchanges.
"""

from kvgossip.model.ids import Address
from kvgossip.node.interface.results import Refusal
from kvgossip.node.membership.peer_registry import Peers
from kvgossip.protocol.anti_entropy.full_disk_filter import is_delete
from kvgossip.wire.messages import RumorPush

_UNAWAITED = 0
"""The sequence of a push whose answer nobody waits for."""


def is_full(peers: Peers, address: Address) -> bool:
    """True if the member at ``address``, which may be this node, has announced that its disk is full."""
    table = peers.membership.table
    replica = peers.acquaintances.replica_at(address)
    member = table.me if address == table.me.peer else None if replica is None else table.find(replica)
    return member is not None and Refusal.DISK_FULL.value in member.troubles


def without_values(push: RumorPush) -> RumorPush | None:
    """The deletes of a push; None if it has values alone.

    A push that loses a value also loses its sequence. So its sender gets no acknowledgement, just as if the
    peer had received the value and refused it.
    """
    kept = [index for index, entry in enumerate(push.entries) if is_delete(entry)]
    if len(kept) == len(push.entries) and not push.offers:
        return push
    if not kept:
        return None
    places = {index: place for place, index in enumerate(kept)}
    overtaken = tuple(one._replace(place=places[one.place]) for one in push.overtaken if one.place in places)
    return RumorPush(_UNAWAITED, tuple(push.entries[index] for index in kept), (), overtaken)
