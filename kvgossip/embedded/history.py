"""Runs the client's operations on the history of keys, on the service of a node in the same process."""

from collections.abc import Iterable
from datetime import datetime
from typing import Any

from kvgossip.client.entry import Entry
from kvgossip.client.history.calls import NO_VALUE_PROBLEMS
from kvgossip.client.history.results import HistoryPolicy, Reverted, RevertedKey, Version, VersionPage
from kvgossip.client.http.operation import Operation
from kvgossip.model.causality.hlc import format_stamp
from kvgossip.model.crdt.value import DEFAULT_CONTENT_TYPE
from kvgossip.model.history.policy import Policy
from kvgossip.model.history.record import Source
from kvgossip.model.ids import Key, Kind, kind_of, make_key, name_of
from kvgossip.node.history import reader as reading
from kvgossip.node.read_path.view import shown_type
from kvgossip.service.caller import Caller
from kvgossip.service.errors import OperationError
from kvgossip.service.history import policies, revert, versions
from kvgossip.service.history.parsing import format_time


async def run(caller: Caller, operation: Operation) -> Any:
    """Return the result that ``Operation`` describes. The caller has entered. Raises ``KvGossipError``."""
    if operation.action == "policies":
        return [_policy_of(policy) for policy in policies.list_policies(caller)]
    kind, name = Kind[operation.kind.upper()], str(operation.key).encode()
    if operation.action in ("set-policy", "scan-versions", "revert-prefix"):
        return await _run_on_prefix(caller, operation, policies.prefix_key(kind, name))
    return await _run_on_key(caller, operation, make_key(kind, name))


async def _run_on_key(caller: Caller, operation: Operation, key: Key) -> Any:
    given = operation.parameters
    if operation.action == "purge":
        await policies.purge(caller, key)
        return None
    if operation.action == "revert":
        is_dry = "dry-run" in given
        return _reverted(
            await revert.revert_key(caller, key, given["to"], ttl=given.get("ttl"), is_dry=is_dry)
        )
    selection = versions.select(caller, given.get("since"), only_conflicts="conflicts" in given)
    found = (await versions.read_history(caller, key)).versions
    if operation.action == "versions":
        return _page(caller, key, [(key, one) for one in selection.apply(found)], selection, None)
    try:
        value = versions.value_of(caller, key, versions.find_version(found, given["version"]))
    except OperationError as error:
        if operation.is_optional and error.reason.value in NO_VALUE_PROBLEMS:
            return error.reason.value
        raise
    return Entry(name_of(key).decode(), value.body, shown_type(value), "", value.expires_ms or None)


async def _run_on_prefix(caller: Caller, operation: Operation, prefix: Key) -> Any:
    given, cursor = operation.parameters, operation.parameters.get("cursor")
    if operation.action == "set-policy":
        await policies.set_policy(caller, prefix, given["keep"], given.get("versions"))
        return _policy_of(policies.find_policy(caller, prefix))
    if operation.action == "revert-prefix":
        done = await revert.revert_prefix(
            caller, prefix, given["to"], cursor=cursor, is_dry="dry-run" in given
        )
        return _reverted(done), done.cursor
    selection = versions.select(caller, given.get("since"), only_conflicts="conflicts" in given)
    found, cursor = await versions.read_page(caller, prefix, selection, cursor, given["limit"])
    return _page(caller, prefix, found, selection, cursor)


def _page(
    caller: Caller,
    key: Key,
    found: Iterable[tuple[Key, reading.Version]],
    selection: versions.Selection,
    cursor: str | None,
) -> VersionPage:
    since = format_time(selection.since_ms) if selection.since_ms else None
    policy = _policy_of(policies.find_policy(caller, key))
    return VersionPage([_version_of(*one) for one in found], policy, since, cursor)


def _version_of(key: Key, version: reading.Version) -> Version:
    record, value = version.record, version.record.value
    has_body = not record.is_purged and version.size <= reading.INLINE_BYTES_MAX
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


def _policy_of(policy: Policy | None) -> HistoryPolicy | None:
    if policy is None:
        return None
    keep_ms, versions_max = policy.retention.keep_ms, policy.retention.versions_max
    return HistoryPolicy(*_named(policy.prefix), keep_ms, versions_max, policy.since_ms)


def _reverted(result: revert.Reverted) -> Reverted:
    keys = (
        RevertedKey(
            _named(step.key)[1], step.action.value, tuple(map(str, step.versions)), step.is_unrecorded
        )
        for step in result.steps
    )
    return Reverted(
        None if result.to_ms is None else datetime.fromisoformat(format_time(result.to_ms)),
        tuple(keys),
        tuple(result.unsynchronized),
        tuple(map(_named, result.collections)),
        result.is_beyond_retention,
        result.is_partly_covered,
    )


def _named(key: Key) -> tuple[str, str]:
    return kind_of(key).name.lower(), name_of(key).decode()
