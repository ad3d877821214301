"""Executes the client's history operations directly on the service layer of an embedded node.

A history *policy* makes nodes keep the past versions of the keys under a prefix. The operations manage
policies, list and read versions, *revert* keys to an earlier version or time, and *purge* the recorded values
of a key. ``operation.parameters`` holds the query parameters that the client would have sent over HTTP, and
the results are converted to the types of ``client/history/results.py``.
"""

from collections.abc import Iterable
from datetime import datetime
from typing import Any

from kvgossip.client.entry import Entry
from kvgossip.client.history.calls import NO_VALUE_PROBLEMS
from kvgossip.client.history.results import HistoryPolicy, Reverted, RevertedKey, Version, VersionPage
from kvgossip.client.http.operation import ClientOperation
from kvgossip.model.causality.hlc import format_stamp
from kvgossip.model.crdt.value import DEFAULT_CONTENT_TYPE
from kvgossip.model.history.policy import Policy
from kvgossip.model.history.record import Source
from kvgossip.model.ids import Key, Kind, kind_of, make_key, name_of
from kvgossip.node.history import reader
from kvgossip.node.read_path.content_type import response_content_type
from kvgossip.service.caller import Caller
from kvgossip.service.errors import OperationError
from kvgossip.service.history import policies, revert, versions
from kvgossip.service.history.parsing import format_time
from kvgossip.service.history.revert_result import RevertResult


async def run(caller: Caller, operation: ClientOperation) -> Any:
    """Execute a history operation, once the node is ready to serve ``caller``. Raises ``KvGossipError``."""
    if operation.action == "policies":
        return [_convert_policy(policy) for policy in policies.list_policies(caller)]
    kind, name = Kind[operation.kind.upper()], str(operation.key).encode()
    if operation.action in ("set-policy", "scan-versions", "revert-prefix"):
        return await _run_on_prefix(caller, operation, policies.prefix_key(kind, name))
    return await _run_on_key(caller, operation, make_key(kind, name))


async def _run_on_key(caller: Caller, operation: ClientOperation, key: Key) -> Any:
    parameters = operation.parameters
    if operation.action == "purge":
        await policies.purge(caller, key)
        return await policies.unreachable_members(caller)
    if operation.action == "revert":
        is_dry_run = "dry-run" in parameters
        return _convert_revert_result(
            await revert.revert_key(
                caller, key, parameters["to"], ttl=parameters.get("ttl"), is_dry_run=is_dry_run
            )
        )
    selection = versions.parse_filter(
        caller, parameters.get("since"), only_conflicts="conflicts" in parameters
    )
    history = (await versions.read_history(caller, key)).versions
    if operation.action == "versions":
        return _build_page(caller, key, [(key, item) for item in selection.apply(history)], selection, None)
    try:
        # The remaining action reads the value of one version.
        value = versions.value_of(caller, key, versions.find_version(history, parameters["version"]))
    except OperationError as error:
        # With ``is_optional``, a version without a value yields the reason as a string, not an error.
        if operation.is_optional and error.reason.value in NO_VALUE_PROBLEMS:
            return error.reason.value
        raise
    return Entry(
        name_of(key).decode(), value.body, response_content_type(value), "", value.expires_ms or None
    )


async def _run_on_prefix(caller: Caller, operation: ClientOperation, prefix: Key) -> Any:
    parameters, cursor = operation.parameters, operation.parameters.get("cursor")
    if operation.action == "set-policy":
        await policies.set_policy(caller, prefix, parameters["keep"], parameters.get("versions"))
        return _convert_policy(policies.find_policy(caller, prefix))
    if operation.action == "revert-prefix":
        result = await revert.revert_prefix(
            caller, prefix, parameters["to"], cursor=cursor, is_dry_run="dry-run" in parameters
        )
        return _convert_revert_result(result), result.cursor
    selection = versions.parse_filter(
        caller, parameters.get("since"), only_conflicts="conflicts" in parameters
    )
    history, cursor = await versions.read_page(caller, prefix, selection, cursor, parameters["limit"])
    return _build_page(caller, prefix, history, selection, cursor)


def _build_page(
    caller: Caller,
    key: Key,
    history: Iterable[tuple[Key, reader.Version]],
    selection: versions.VersionFilter,
    cursor: str | None,
) -> VersionPage:
    since = format_time(selection.since_ms) if selection.since_ms else None
    policy = _convert_policy(policies.find_policy(caller, key))
    return VersionPage([_convert_version(*item) for item in history], policy, since, cursor)


def _convert_version(key: Key, version: reader.Version) -> Version:
    record, value = version.record, version.record.value
    has_body = not record.is_purged and version.size <= reader.INLINE_BYTES_MAX
    source: Any = record.source.name.lower()
    return Version(
        key=name_of(key).decode(),
        id=str(record.id.dot),
        stamp=format_stamp(record.id.stamp),
        state=version.state.value,
        source=source,
        node=record.node if record.source is Source.WRITE else None,
        account=record.account or None,
        parents=tuple(str(parent.id.dot) for parent in record.parents),
        lost_to=None if version.lost_to is None else str(version.lost_to),
        is_deleted=value is None,
        is_purged=record.is_purged,
        type="" if value is None else value.content_type or DEFAULT_CONTENT_TYPE,
        size=version.size,
        expires_ms=None if value is None else value.expires_ms or None,
        body=value.body if value is not None and has_body else None,
    )


def _convert_policy(policy: Policy | None) -> HistoryPolicy | None:
    if policy is None:
        return None
    keep_ms, versions_max = policy.retention.keep_ms, policy.retention.versions_max
    return HistoryPolicy(*_kind_and_name(policy.prefix), keep_ms, versions_max, policy.since_ms)


def _convert_revert_result(result: RevertResult) -> Reverted:
    keys = (
        RevertedKey(
            _kind_and_name(step.key)[1], step.action.value, tuple(map(str, step.versions)), step.is_unrecorded
        )
        for step in result.steps
    )
    return Reverted(
        None if result.to_ms is None else datetime.fromisoformat(format_time(result.to_ms)),
        tuple(keys),
        tuple(result.unsynchronized),
        tuple(map(_kind_and_name, result.collections)),
        result.is_beyond_retention,
        result.is_partly_covered,
        tuple(map(_kind_and_name, sorted(result.not_reverted))),
    )


def _kind_and_name(key: Key) -> tuple[str, str]:
    return kind_of(key).name.lower(), name_of(key).decode()
