"""Changes a replicated account, and finds out which members enforce the change."""

from contextlib import nullcontext

from kvgossip.replica.interface.results import Rejected, RejectReason
from kvgossip.runtime.accounts.ledger_rows import ChangeId, id_of, write_of
from kvgossip.runtime.clock import wait_until
from kvgossip.runtime.health import explain_incomplete
from kvgossip.runtime.node import Node
from kvgossip.runtime.writes.abandoned_writes import SETTLE_S, WriteOrigin, waiting, waiting_for_commit
from kvgossip.runtime.writes.write_batcher import ABANDONED
from kvgossip.security.auth.ledger import AccountChange, Edit, EditError, NotFoundError
from kvgossip.service import operations
from kvgossip.service.access import Permit
from kvgossip.service.caller import Caller, check_ready
from kvgossip.service.confirmation import LaggingMember, Poll, find_conflict
from kvgossip.service.errors import OperationError, Reason

CATCH_UP_S_MAX = 1.0
"""How long a revocation is delayed to learn of changes that it should cover. Later ones make it fail."""
_TOO_MANY_HELD = Rejected(
    RejectReason.OVERLOADED, "too many changes to accounts are waiting for the disk: use another node"
)


async def edit_account(
    node: Node, edit: Edit, permit: Permit, wait_s: float, origin: WriteOrigin | None = None
) -> list[LaggingMember]:
    """Store the change, and wait up to ``wait_s`` for the members. Raises ``KvGossipError``.

    A revocation also waits for the account's earlier ones, so it can be repeated until it is confirmed. It
    is enforced and passed on even if this node cannot store it, which the result then reports.
    """
    check_replicated(node)
    with node.ledger_sync.open_inquiry() as inquiry:
        poll = Poll(node, edit.name, inquiry, is_revocation=edit.is_revocation)
        if edit.is_revocation:
            with waiting(origin):
                await poll.catch_up(min(wait_s / 2, CATCH_UP_S_MAX))
                await wait_until(lambda: not node.abandoned_writes.is_settling, SETTLE_S)
        await _make_change(node, edit, permit, origin, poll)
        unconfirmed = await poll.confirm(wait_s)
    conflict = find_conflict(edit, node.accounts.ledger, node.settings.node)
    return unconfirmed if conflict is None else [conflict, *unconfirmed]


async def _make_change(
    node: Node, edit: Edit, permit: Permit, origin: WriteOrigin | None, poll: Poll
) -> None:
    accounts = node.accounts
    # Whoever holds the lock is waiting for a commit.
    with waiting_for_commit(origin) if accounts.edit_lock.locked() else nullcontext():
        await accounts.edit_lock.acquire()
    try:
        check_replicated(node)
        # A clone may have no secret, and must still be able to repeat the revocations that its backup lacks.
        if node.settings.secret_file is None and not edit.is_revocation:
            raise OperationError(Reason.ACCOUNT_CONFLICT, "the cluster has no secret: set --secret-file")
        try:
            change = accounts.ledger.plan(edit, accounts.authenticator.file)
        except EditError as error:
            reason = Reason.NO_SUCH_ACCOUNT if isinstance(error, NotFoundError) else Reason.ACCOUNT_CONFLICT
            raise OperationError(reason, str(error)) from None
        # An administrator who replaces their own token must still receive the response with the new one.
        permit.check()
        permit.exempt_from_revocation()
        author = permit.account_name
        if change is not None:
            poll.change = await _apply(node, change, author, origin)
    finally:
        accounts.edit_lock.release()


async def _apply(node: Node, change: AccountChange, author: str, origin: WriteOrigin | None) -> ChangeId:
    """Store a grant. Enforce a revocation at once, and start to store it."""
    rows = node.accounts.rows
    body = rows.body_for(change, author, node.replica.cluster_id)
    caller, write = Caller(node, origin=origin), write_of(body)
    if not change.is_revocation:
        # The space that a full disk has left is for revocations.
        rejection = node.replica.admission.put_rejection()
        if rejection is None:
            await operations.write(caller, write)
    elif origin is not None and not origin.may_stage():
        node.abandoned_writes.record_rejected(origin)
        rejection = ABANDONED
    else:
        node.ledger_sync.hold([body])
        node.ledger_sync.store()
        rejection = None if id_of(body) in rows else _TOO_MANY_HELD
    if rejection is not None:
        raise operations.rejection_error(caller, write.key, rejection)
    return id_of(body)


def check_replicated(node: Node) -> None:
    """Raise ``OperationError`` unless this node has a complete copy of the replicated accounts."""
    check_ready(node)
    if node.replica.bootstrap.is_incomplete:
        raise OperationError(
            Reason.INCOMPLETE, f"the node {explain_incomplete(node)}; wait, or try another node"
        )
    if not node.accounts.ledger:
        problem = node.accounts.problem
        remedy = "to opt in, run `kvgossip account replicate --accounts FILE` on the host of one node"
        detail = f"the node {problem}" if problem else f"this cluster does not replicate accounts: {remedy}"
        raise OperationError(Reason.ACCOUNT_CONFLICT, detail)
