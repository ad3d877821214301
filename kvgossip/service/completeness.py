"""The rule for an incomplete node: no result may depend on the absence of data.

If an incomplete node cannot reach a node to copy from, it still returns the values that it has and accepts
unconditional writes. Any other operation on a key without a value, or on a range of keys, fails with
``Reason.INCOMPLETE`` before it stores anything.

For example, a node has copied the key ``a``, but not yet ``b``. Reading ``a`` and overwriting ``b`` succeed.
Reading ``b`` fails, and so does "create ``b`` if it is absent", which would replace the real value.

A node can become incomplete while it serves, so long operations check before each step.
"""

from kvgossip.errors import KvGossipError
from kvgossip.model.ids import Key, Kind, is_collection_key, is_element
from kvgossip.replica.reads.view import RowSource, expiry_ms, read_collection_expiry, read_view
from kvgossip.replica.writes.operations import NO_CONDITION, Change, Increment, Touch, Write
from kvgossip.replica.writes.transaction import Transaction
from kvgossip.service.caller import Caller
from kvgossip.service.errors import OperationError, Reason


def can_report_absence(caller: Caller) -> bool:
    node = caller.node
    return not node.replica.bootstrap.is_incomplete or caller.allows_partial or node.settings.serve_incomplete


def check_complete(caller: Caller) -> None:
    """Raise ``OperationError`` unless data that this node lacks may be treated as nonexistent."""
    if not can_report_absence(caller):
        raise incomplete_error()


def incomplete_error() -> OperationError:
    return OperationError(
        Reason.INCOMPLETE,
        "this node has not finished copying its cluster's data, so it cannot tell which keys exist; use"
        " another node, or retry after it has reconnected to a complete one. If all complete nodes are"
        " permanently lost, run `kvgossip declare-complete`",
    )


def find_write_error(
    caller: Caller, change: Change, transaction: Transaction | None = None
) -> KvGossipError | None:
    """Return the error for a change whose effect depends on a value that this node may not have copied.

    Pass the ``transaction`` that will apply the change for an exact result. Without it, the check reads the
    current value, which may still expire or be deleted before the change is applied.
    """
    if can_report_absence(caller) or not depends_on_value(change):
        return None
    rows: RowSource = caller.node.replica.rows if transaction is None else transaction.rows
    wall_ms = caller.wall_ms() if transaction is None else transaction.wall_ms
    try:
        view = read_view(rows, change.key, lambda: wall_ms)
        if isinstance(change, Write) and change.value is None and is_element(change.key):
            check_element_removal(caller, rows, change.key, wall_ms)
    except KvGossipError as error:
        return error
    return incomplete_error() if view.value is None else None


def check_element_removal(caller: Caller, rows: RowSource, element: Key, wall_ms: int) -> None:
    """Raise ``OperationError`` on an incomplete node if the set or map of ``element`` has a TTL.

    Removing the last local element would clear that TTL, also for the elements that were not copied.
    """
    if not can_report_absence(caller) and expiry_ms(read_collection_expiry(rows, element), wall_ms):
        raise incomplete_error()


def depends_on_value(change: Change) -> bool:
    """Return True if an incomplete node may apply the change only to a key that has a value."""
    match change:
        case Write(key, value, context, condition):
            # A delete without a causal context removes only the values that this node has, and would miss
            # the others. A last-writer-wins (``KV``) key is exempt, as its tombstone beats older values.
            deletes_local_values = value is None and context is None and key[0] != Kind.KV
            return deletes_local_values or condition != NO_CONDITION
        case Increment():  # the TTL applies only if the counter is new
            return bool(change.expires_ms) or change.condition != NO_CONDITION
        case Touch():  # a collection has no value of its own; touching an empty one yields ``NoChange``
            return not is_collection_key(change.key)
    return False
