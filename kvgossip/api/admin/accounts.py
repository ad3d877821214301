"""``/v1/accounts``: lists the accounts of a node, and changes the replicated ones for the whole cluster.

A change responds with 200 once all members enforce it, and otherwise with 202 and the members that may not.
"""

import asyncio
from shlex import quote
from typing import Literal

import msgspec

from kvgossip.api.admin.account_warnings import abbreviate, account_warnings
from kvgossip.api.http.body import read_body
from kvgossip.api.http.problem import Problem, ProblemError
from kvgossip.api.http.query import MAX_WAIT_PARAMETER, Query, read_seconds
from kvgossip.api.http.request import Request
from kvgossip.api.http.response import BufferedResponse, Json, json_response
from kvgossip.errors import LocalError
from kvgossip.runtime.node import Node
from kvgossip.security.auth.accounts_file import (
    PASSWORD,
    TOKEN,
    AccountDefinition,
    check_name,
    parse_permission,
)
from kvgossip.security.auth.ledger import Edit
from kvgossip.security.auth.password_hash import (
    PasswordHash,
    check_credential_id,
    check_password,
    credential_id,
    make_token,
    token_hash,
)
from kvgossip.service.accounts import check_replicated, edit_account
from kvgossip.service.caller import MAX_WAIT_S_MAX
from kvgossip.service.errors import OperationError, Reason
from kvgossip.service.unknown_accounts import find_possible_holders

BODY_BYTES_MAX = 256 << 10
DEFAULT_WAIT_S = 5.0


class _Addition(msgspec.Struct, forbid_unknown_fields=True):
    grant: tuple[str, ...] = ()
    token: bool = False
    password: str | None = None


class _Patch(_Addition):
    revoke: tuple[str, ...] = ()
    keep_old: bool = False
    drop_old: Literal["token", "password"] | None = None
    revoke_credentials: tuple[str, ...] = ()
    wait: bool = False


async def get(node: Node, request: Request) -> BufferedResponse:
    """List the accounts. A suspended node also lists those that it does not accept yet, for a review."""
    accounts = node.accounts
    active = {**accounts.authenticator.accounts.definitions, **accounts.ledger.accounts}
    listed: list[Json] = [_account_json(node, active[name]) for name in sorted(active)]
    return json_response({**status_json(node), "accounts": listed})


def status_json(node: Node) -> dict[str, Json]:
    warnings: list[Json] = [warning._asdict() for warning in account_warnings(node)]
    return {"mode": node.accounts.mode.name.lower(), "problem": node.accounts.problem, "warnings": warnings}


async def put(node: Node, request: Request, name: str, query: Query) -> BufferedResponse:
    body = await _read(request, _Addition)
    granted, token = await _granted_lines(body)
    return await _respond(node, request, query, Edit(name, granted, may_create=True), token)


async def patch(node: Node, request: Request, name: str, query: Query) -> BufferedResponse:
    body = await _read(request, _Patch)
    granted, token = await _granted_lines(body)
    revoked = _permission_lines(body.revoke)
    if body.wait and body != _Patch(wait=True):
        raise ProblemError(Problem.BAD_BODY, "wait changes nothing, so it cannot be combined with a change")
    if body.drop_old and (body.token or body.password is not None or body.revoke_credentials):
        detail = "drop_old cannot be combined with a new token or password, or with revoke_credentials"
        raise ProblemError(Problem.BAD_BODY, detail)
    if not set(granted).isdisjoint(revoked):
        raise ProblemError(Problem.BAD_BODY, "a permission cannot be both granted and revoked")
    try:
        revoked_ids = [check_credential_id(text) for text in body.revoke_credentials]
    except LocalError as error:
        raise ProblemError(Problem.BAD_BODY, str(error)) from None
    edit = Edit(
        name,
        granted,
        revoked,
        keeps_old=body.keep_old,
        drops_old=body.drop_old or "",
        revoked_ids=revoked_ids,
        waits=body.wait,
    )
    return await _respond(node, request, query, edit, token)


async def delete(node: Node, request: Request, name: str, query: Query) -> BufferedResponse:
    return await _respond(node, request, query, Edit(name, removes=True), token=None)


async def confirm(node: Node, request: Request) -> BufferedResponse:
    """End a suspension. Only an account from this node's own file can get this far during one."""
    check_replicated(node)
    node.accounts.confirm()
    return json_response(status_json(node))


def _account_json(node: Node, account: AccountDefinition) -> Json:
    ledger = node.accounts.ledger
    credentials = ledger.credentials(account.name) if account.name in ledger.accounts else None
    return {**account.summary(credentials), "is_replicated": account.name in ledger}


async def _read[Body: _Addition](request: Request, body_type: type[Body]) -> Body:
    data = await read_body(
        request, problem=Problem.BAD_BODY, limit="account_bytes_max", bytes_max=BODY_BYTES_MAX
    )
    try:
        return msgspec.json.decode(data, type=body_type)
    except (msgspec.DecodeError, UnicodeError) as error:
        fields = ", ".join(body_type.__struct_fields__)
        raise ProblemError(Problem.BAD_BODY, f"{error}; send a JSON object with any of {fields}") from None


def _permission_lines(texts: tuple[str, ...]) -> list[str]:
    try:
        return [str(parse_permission(text)) for text in texts]
    except LocalError as error:
        raise ProblemError(Problem.BAD_BODY, str(error)) from None


async def _granted_lines(body: _Addition) -> tuple[list[str], str | None]:
    """Return the lines to grant, and the token that was generated for one of them."""
    lines, token = _permission_lines(body.grant), None
    if body.password is not None:
        try:
            check_password(body.password)
        except LocalError as error:
            raise ProblemError(Problem.BAD_BODY, str(error)) from None
        lines.append(f"{PASSWORD} {await asyncio.to_thread(PasswordHash.from_password, body.password)}")
    if body.token:
        token = make_token()
        lines.append(f"{TOKEN} {token_hash(token)}")
    return lines, token


async def _respond(
    node: Node, request: Request, query: Query, edit: Edit, token: str | None
) -> BufferedResponse:
    wait_s = read_seconds(query, MAX_WAIT_PARAMETER, default=DEFAULT_WAIT_S, at_most=MAX_WAIT_S_MAX) or 0
    try:
        name = check_name(edit.name)
    except LocalError as error:
        raise ProblemError(Problem.BAD_TARGET, str(error)) from None
    holders = await find_possible_holders(node, name, wait_s) if edit.is_revocation else []
    edit = edit._replace(name=name, may_be_elsewhere=bool(holders))
    try:
        unconfirmed = await edit_account(node, edit, request.permit, wait_s, request.connection.origin)
    except OperationError as error:
        if error.reason is not Reason.NO_SUCH_ACCOUNT or not holders or name in node.accounts.ledger:
            raise
        raise OperationError(
            error.reason,
            f"{error}, but {abbreviate(holders)} may have it: change it there, or remove it from all nodes"
            f" with `kvgossip account remove {quote(name)} --cluster`",
        ) from None
    account = node.accounts.ledger.accounts.get(name)
    granted = (line.partition(" ") for line in edit.granted)
    document: dict[str, Json] = {
        "account": None if account is None else _account_json(node, account),
        "token": token,
        "created": {kind: credential_id(hashed) for kind, _, hashed in granted if kind in (PASSWORD, TOKEN)},
        "possible_holders": [*holders],
        "unconfirmed": [member._asdict() for member in unconfirmed],
    }
    return json_response(document, status=202 if unconfirmed else 200)
