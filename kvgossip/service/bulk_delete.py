"""Deletes all keys with a prefix, or a whole set or map.

Other requests run between the bounded batches of deletes, so the deletion is not atomic, and a key that is
rewritten meanwhile is kept.
"""

import asyncio

from kvgossip.config import KEY_BYTES_MAX
from kvgossip.errors import KvGossipError
from kvgossip.model.ids import (
    Key,
    collection_of,
    is_element,
    kind_of,
    name_of,
)
from kvgossip.model.permissions import Action
from kvgossip.replica.interface.results import Written
from kvgossip.replica.reads.range_delete import CollectionDelete, PrefixDelete, RangeDelete
from kvgossip.replica.reads.scan import Scan
from kvgossip.runtime.writes.abandoned_writes import holding
from kvgossip.service.caller import Caller
from kvgossip.service.completeness import check_complete
from kvgossip.service.errors import OperationError, Reason, partly_applied
from kvgossip.service.operations import write_each
from kvgossip.service.replica_wait import ReplicaWait


async def delete_range(caller: Caller, scan: Scan, replicas: ReplicaWait | None = None) -> RangeDelete:
    """Delete the rows of ``scan``, and log that. It is safe to repeat.

    Raises ``KvGossipError``, with the reason ``OUTCOME_UNKNOWN`` if a part was deleted.
    """
    caller.permit.require_key(Action.WRITE, scan.prefix)
    if replicas is not None:  # first, or the writes that it fetches would count as later than the request
        await replicas.prepare_bulk()
    check_complete(caller)
    is_collection = is_element(scan.prefix)
    deletion_type = CollectionDelete if is_collection else PrefixDelete
    deletion = deletion_type(scan, caller.node.replica.group_commit.committed_clock)
    is_complete = False
    try:
        await _delete_in_batches(caller, deletion, replicas)
        if replicas is not None:
            replicas.record_earlier_writes(spans=scan.skipped_dots)
        is_complete = True
        return deletion
    except KvGossipError as error:
        if not (deletion.deleted or deletion.has_dropped):
            raise
        if is_collection:
            raise partly_applied(error) from None
        progress = f"the request failed after deleting {deletion.deleted} of the keys"
        raise partly_applied(error, f"{progress}; repeat it to delete the rest") from None
    finally:
        caller.add_spans_to_session(scan.skipped_dots)
        _log_deletion(caller, scan.prefix, deletion.deleted, is_complete=is_complete)


async def _delete_in_batches(caller: Caller, deletion: RangeDelete, replicas: ReplicaWait | None) -> None:
    replica = caller.node.replica
    while not deletion.is_done:
        caller.check_may_continue()
        check_complete(caller)
        changes = deletion.plan(replica.rows, caller.wall_ms())
        caller.add_to_session(deletion.seen_dots)
        if replicas is not None:
            replicas.record_earlier_writes(deletion.seen_dots)
        if changes:
            outcomes = await write_each(caller, changes, replicas)
            are_written = [isinstance(outcome, Written) for outcome in outcomes]
            deletion.record(changes, are_written, replica.rows, caller.wall_ms())
            without_history = [
                outcome for outcome in outcomes if isinstance(outcome, Written) and outcome.is_unrecorded
            ]
            deletion.unrecorded += len(without_history)
            for outcome in outcomes:
                if isinstance(outcome, Exception) and not _was_key_rewritten(outcome):
                    raise outcome
            if replicas is not None:
                with holding(caller.origin):
                    await replicas.confirm_in_background()
        await asyncio.sleep(0)


def _was_key_rewritten(error: Exception) -> bool:
    return isinstance(error, OperationError) and error.reason is Reason.PRECONDITION_FAILED


def _log_deletion(caller: Caller, prefix: Key, count: int, *, is_complete: bool) -> None:
    details = {"kind": kind_of(prefix).name.lower()}
    if is_element(prefix):
        event = "collection-deleted"
        details["name"] = name_of(collection_of(prefix)).decode()[:KEY_BYTES_MAX]
    else:
        event = "prefix-deleted"
        details["prefix"] = name_of(prefix).decode()[:KEY_BYTES_MAX]
    account = caller.permit.account_name
    caller.node.note_bulk_change(event, account, count=count, is_complete=is_complete, **details)
