"""Changes a replicated account, and finds out which members enforce the change."""

import asyncio
from typing import NamedTuple

from kvgossip.config import ACCOUNTS_SINCE
from kvgossip.model.causality.dot import Dot
from kvgossip.node.replication.write_acks import AckGoal
from kvgossip.runtime.abandoned_writes import Origin
from kvgossip.runtime.ledger_rows import other_members
from kvgossip.runtime.node import Node
from kvgossip.security.auth.ledger import Edit, EditError, NotFoundError
from kvgossip.service import operations
from kvgossip.service.access import Permit
from kvgossip.service.caller import Caller, check_ready
from kvgossip.service.errors import OperationError, Reason


class Unconfirmed(NamedTuple):
    """A member that may not enforce a change. ``reason`` follows its name."""

    name: str
    reason: str


async def edit_account(
    node: Node, edit: Edit, permit: Permit, wait_s: float, origin: Origin | None = None
) -> list[Unconfirmed]:
    """Store the change, and wait up to ``wait_s`` for the members. Raises ``KvGossipError``.

    A revocation also waits for the account's earlier ones, so it can be repeated until it is confirmed.
    """
    accounts = node.accounts
    async with accounts.edit_lock:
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
        caller = Caller(node, origin=origin)
        written = change and await operations.write(caller, accounts.rows.write_for(change, author))
    dots = {written.dot} if written else set()
    if edit.is_revocation:
        dots.update(accounts.rows.revocations.get(edit.name, ()))
    unconfirmed = await _find_unconfirmed(node, dots, wait_s)
    if not unconfirmed and (pending := accounts.rows.revocations.get(edit.name)):
        # The last one stays, so that a repeated command still hears from every member.
        pending[:-1] = [dot for dot in pending[:-1] if dot not in dots]
    return unconfirmed


def check_replicated(node: Node) -> None:
    """Raise ``OperationError`` unless this node has a complete copy of the replicated accounts."""
    check_ready(node)
    if node.replica.is_incomplete:
        raise OperationError(Reason.INCOMPLETE, f"the node {node.why_incomplete}; try another node")
    if not node.accounts.ledger:
        problem = node.accounts.problem
        remedy = "to opt in, run `kvgossip account replicate --accounts FILE` on the host of one node"
        detail = f"the node {problem}" if problem else f"this cluster does not replicate accounts: {remedy}"
        raise OperationError(Reason.ACCOUNT_CONFLICT, detail)


async def _find_unconfirmed(node: Node, dots: set[Dot], wait_s: float) -> list[Unconfirmed]:
    present_count = sum(status.state in ("alive", "suspect") for status in node.replica.members(node.now()))
    goal, wait_ms = AckGoal(present_count), round(wait_s * 1_000)
    reports = await asyncio.gather(*(node.find_copies(dot, goal=goal, wait_ms=wait_ms) for dot in dots))
    holders = [{ack.replica for ack in report.members if ack.has_write} for report in reports]
    unconfirmed = []
    for status in other_members(node.replica):
        member = status.member
        if member.features < ACCOUNTS_SINCE:
            reason = f"runs kvgossip {member.software}, which ignores replicated accounts"
        elif all(member.replica in replicas for replicas in holders):
            continue
        else:
            reason = {"down": "is down", "left": "has left"}.get(status.state, "is unreachable or slow")
        unconfirmed.append(Unconfirmed(member.name, reason))
    return unconfirmed
