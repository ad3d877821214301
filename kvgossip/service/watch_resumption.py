"""Refuses to resume a watch on a node that has never reached the data that the watch has seen.

Suppose that the nodes of a new data center have reached each other, but not their seeds in the existing one.
They look like a new, complete cluster. A client then fails over to them with its *watch token*, which
describes the writes that it has received. Normally a node that cannot resume from a token resets the watch.
Here that would make the client discard keys that the new nodes have merely not copied, so the request fails
with ``Reason.INCOMPLETE`` instead.

To stay small, a token names a *base* and lists only the later writes. The base is usually a GC horizon: a
numbered set of writes that all members have seen (``model/tokens/watch_token.py``).
"""

from kvgossip.model.causality.node_clock import NodeClock
from kvgossip.model.gc.horizon import NO_HORIZON, horizon_number
from kvgossip.model.ids import ReplicaId
from kvgossip.model.tokens.watch_token import decode_token, read_base_id
from kvgossip.runtime.node import Node
from kvgossip.service.caller import Caller
from kvgossip.service.errors import OperationError, Reason


def check_resumable(caller: Caller, token: str) -> None:
    """Reject a watch token that may describe the data behind a seed that this node has never reached.

    Raises ``OperationError`` or ``TokenError``.
    """
    node = caller.node
    if node.settings.serve_incomplete or node.is_declared_complete:
        return  # the operator has accepted that data may be missing
    if (seeds := node.unreached_seeds()) and _describes_unknown_data(node, token):
        raise OperationError(
            Reason.INCOMPLETE,
            f"this node has none of the writes that the watch has seen, and has never reached {len(seeds)} of"
            " its seeds (see `kvgossip status`); use another node, or retry after it has reached them. If"
            " their data is permanently lost, run `kvgossip declare-complete`",
        )


def _describes_unknown_data(node: Node, token: str) -> bool:
    """Judge the token by the nodes that made its writes or, if it reveals none, by its base."""
    writers = _read_writers(node, token)
    if writers:
        return not _knows_any_writer(node, writers)
    return _is_horizon_from_elsewhere(node, read_base_id(node.secret, token))


def _read_writers(node: Node, token: str) -> set[ReplicaId]:
    """Return the writers in the token. If its base is unknown here, only the later writes count."""

    def find_base_or_empty(base_id: int) -> NodeClock:
        base = node.replica.find_saved_clock(base_id)
        return NodeClock() if base is None else base

    position = decode_token(node.secret, token, find_base_or_empty)
    assert position is not None
    return position.writers()


def _knows_any_writer(node: Node, writers: set[ReplicaId]) -> bool:
    """Return True if this node has a write by one of ``writers``, or knows one of them as a member."""
    if not writers.isdisjoint(node.replica.clock.ranges):
        return True
    return any(status.member.replica in writers for status in node.replica.members(node.now()))


def _is_horizon_from_elsewhere(node: Node, base_id: int) -> bool:
    if base_id == NO_HORIZON or node.replica.find_saved_clock(base_id) is not None:
        return False
    # An unknown horizon that is older than the local one proves nothing: this node may have discarded it.
    return horizon_number(base_id) >= node.replica.gc_horizon.number
