"""Stages the writes of a Redis client in the node's current transaction.

The node commits the writes of many clients together, so ``all_or_nothing`` sets a savepoint, to which a
failed EXEC or script can be rolled back without affecting the others.
"""

from collections.abc import Sequence

from kvgossip.errors import KvGossipError
from kvgossip.model.causality.hlc import Timestamp
from kvgossip.model.ids import Key
from kvgossip.replica.interface.results import Rejected, RejectReason, Written
from kvgossip.replica.writes.operations import Change
from kvgossip.service.keyspace.keyspace import Keyspace, Steps
from kvgossip.service.keyspace.naming import redis_key_of
from kvgossip.service.operations import rejection_error

WRITE_COST = 5


def write(
    keyspace: Keyspace, changes: Sequence[Change], *, skips_changed: bool = False
) -> list[Written | None]:
    """Stage changes, returning None for each no-op. Raises the first error among them.

    With ``skips_changed``, a failed precondition is not an error.
    """
    assert keyspace.transaction is not None, "only a transaction can write"
    caller = keyspace.caller
    changes = caller.permit.authorize(changes)
    keyspace.cost += WRITE_COST * len(changes)
    if keyspace.is_atomic:
        for change in changes:
            if (redis_key := redis_key_of(keyspace, change.key)) is not None:
                keyspace.uncommitted.atomic_names.add(redis_key.name)
    outcomes = keyspace.transaction.write(changes)
    if len(outcomes) == 1 and isinstance(only := outcomes[0], Written):  # fast path
        keyspace.uncommitted.writes.append(only)
        return [only]
    results: list[Written | None] = []
    error: KvGossipError | None = None
    for change, outcome in zip(changes, outcomes, strict=True):
        if isinstance(outcome, Written):
            keyspace.uncommitted.writes.append(outcome)
            results.append(outcome)
            continue
        results.append(None)
        if isinstance(outcome, Rejected):
            if not (skips_changed and outcome.reason is RejectReason.PRECONDITION_FAILED):
                error = error or rejection_error(caller, change.key, outcome)
        elif isinstance(outcome, Exception):
            error = error or outcome
    if error is not None:
        raise error
    return results


def check_accepts_values(keyspace: Keyspace) -> None:
    """Raise ``OperationError`` if the node rejects puts. Call it before deleting data to be replaced.

    A node with a full disk still accepts deletes, so it would remove the old data and then reject the new.
    """
    rejection = keyspace.caller.node.replica.admission.put_rejection()
    if rejection is not None:
        raise rejection_error(keyspace.caller, Key(b""), rejection)


def record_replacement(keyspace: Keyspace, key: Key, timestamp: Timestamp) -> None:
    """Log a write, such as SET, that replaces any hash or set of the same name.

    Older fields of that hash may still arrive from other nodes. The node uses the log to delete them
    (``runtime/writes/replaced_collections.py``).
    """
    assert keyspace.transaction is not None, "only a transaction can write"
    by_savepoint = keyspace.uncommitted.replacements
    if by_savepoint:  # the log has no rollback, so wait until ``all_or_nothing`` has succeeded
        by_savepoint[-1].append((key, timestamp))
    else:
        keyspace.caller.node.replaced_collections.log.append(key, timestamp, keyspace.transaction)


def all_or_nothing[T](keyspace: Keyspace, steps: Steps[T]) -> Steps[T]:
    """Run an operation atomically, and undo its writes if it raises an error. Calls can be nested.

    Each ``yield`` lets the event loop run, while the transaction stays open.
    """
    transaction, uncommitted = keyspace.transaction, keyspace.uncommitted
    assert transaction is not None, "only a transaction can write"
    keyspace.is_atomic = True
    outcome_count = len(transaction.outcomes)
    write_count = len(uncommitted.writes)
    nx_count = len(uncommitted.nx_writes)
    uncommitted.replacements.append([])
    transaction.savepoints.set_savepoint()
    try:
        result = yield from steps
    except Exception:
        while not transaction.savepoints.roll_back_some():
            yield
        del transaction.outcomes[outcome_count:]
        del uncommitted.writes[write_count:]
        del uncommitted.nx_writes[nx_count:]
        keyspace.has_seen_database_marker = False  # this caches a row that may just have been rolled back
        raise
    finally:
        transaction.savepoints.release_savepoint()
        replacements = uncommitted.replacements.pop()
    for key, timestamp in replacements:
        record_replacement(keyspace, key, timestamp)
        yield
    return result


def undoable_bytes(keyspace: Keyspace) -> int:
    """Return the approximate memory use of what the running ``all_or_nothing`` operation has written."""
    assert keyspace.transaction is not None, "only a transaction can write"
    return keyspace.transaction.savepoints.memory_since_savepoint()
