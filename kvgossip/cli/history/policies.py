"""The parts of ``kvgossip history`` for operators: listing and changing the policies, and purging a key.

A ``keep_ms`` of 0 switches history off: such a policy for ``config/tmp/`` exempts those keys from a policy
for ``config/``.
"""

from collections.abc import Sequence
from contextlib import suppress
from dataclasses import asdict
from shlex import quote

from kvgossip.client import listings
from kvgossip.client.history import calls
from kvgossip.client.history.results import HistoryPolicy
from kvgossip.duration import format_exact_duration
from kvgossip.terminal.exit_code import CommandError, ExitCode
from kvgossip.terminal.humanize import format_time
from kvgossip.terminal.output import (
    escape,
    print_array,
    print_json,
    print_note,
    print_rows,
    require_confirmation,
)
from kvgossip.tools.remote.client import Client, raw


def show(client: Client, output: str, *, only_mv: bool) -> None:
    policies = [policy for policy in client.call(calls.policies()) if policy.kind == "mv" or not only_mv]
    if output == "json":
        print_array(map(asdict, policies))
    elif policies:
        rows = [_row(policy, is_plain=output == "plain") for policy in policies]
        print_rows(output, ("PREFIX", "TYPE", "KEEP", "VERSIONS", "SINCE (UTC)"), rows)
    if not policies:
        kind = "mv" if only_mv else "kv"
        print_note(f"history is off for {describe_keys(kind, '')}; {how_to_switch_on(kind, 'PREFIX')}")


def change(
    client: Client,
    kind: str,
    prefix: str,
    keep: str | None,
    limit: int | None,
    output: str,
    *,
    is_confirmed: bool,
) -> None:
    """Set the policy of a prefix: its retention period (``keep``) and versions per key (``limit``).

    Without ``keep``, the prefix must already have a policy, whose retention period is preserved.
    """
    before = client.call(calls.policies())
    policies = [policy for policy in before if policy.kind == kind and policy.keep_ms]
    if keep is None:
        keep = next((_keep_text(policy) for policy in policies if policy.prefix == prefix), None)
    if keep is None:
        raise CommandError("this prefix has no policy yet, so --versions needs --keep too", ExitCode.USAGE)
    old = _covering(before, kind, prefix)
    if old is not None and limit is not None and limit < old.versions and not is_confirmed:
        _confirm_lower_limit(client, kind, prefix, old.versions, limit)
    # ``keep`` may be ``off``. The result is the policy now in effect, or None if history is off.
    policy = client.call(calls.set_policy(kind, raw(prefix), keep, limit))
    keys = escape(describe_keys(kind, prefix))
    if output == "json":
        print_json(policy and asdict(policy))
    elif policy is not None:
        print(
            f"history is on for {keys}: replaced versions are kept for {_keep_text(policy)}, at most"
            f" {policy.versions:,} per key"
        )
    elif any(prefix.startswith(candidate.prefix) for candidate in policies):
        print(f"history is off for {keys}; existing versions expire as scheduled")
    else:
        print(f"there was no policy for {keys}, so nothing was changed")
    if old is not None and policy is None:
        print_note(
            "this prefix can no longer be reverted to a time before now, even if history is switched on"
            " again; the remaining versions can be restored one by one"
        )
    longer = [
        quote(candidate.prefix)
        for candidate in policies
        if candidate.prefix != prefix and candidate.prefix.startswith(prefix)
    ]
    if longer:
        print_note(f"longer prefixes keep their own policies: {', '.join(longer)}")


def purge(client: Client, kind: str, key: str, output: str, *, is_type_chosen: bool) -> None:
    """Purge a key even if this node has no versions of it, because other nodes may have some."""
    other, other_name = ("mv", "multi-value key") if kind == "kv" else ("kv", "plain key")
    if not is_type_chosen and _has_versions(client, other, key):
        raise CommandError(
            f"nothing was purged, because the {other_name} {quote(key)} has versions; choose with --types kv"
            " or --types mv, or run the command with each",
            ExitCode.CONFLICT,
        )
    is_unknown = _has_versions(client, kind, key) is False  # purging a misspelled key would silently succeed
    if is_unknown:
        hint = other_kind_hint(client, kind, key, is_prefix=False) or "; check the name"
        print_note(f"this node has no versions of {quote(key)}{hint}")
    unreachable = client.call(calls.purge(kind, raw(key)))
    if output == "json":
        print_json({"kind": kind, "key": key, "purged": True, "unreachable": unreachable})
    elif is_unknown:
        print(f"if other nodes have versions of {escape(key)}, their values will be purged")
    else:
        print(f"purged the values in the history of {escape(key)}")
    if unreachable:
        print_note(
            f"could not reach {', '.join(unreachable)}; the values stay there until the purge arrives, which"
            " happens automatically after reconnecting"
        )
    print_note(
        "the current value is unchanged. Old backups keep the bytes, and so does each node's disk until its"
        " next compaction (run `kvgossip compact` on each node)"
    )


def describe_keys(kind: str, prefix: str) -> str:
    """Describe a selection of keys for a message, as in ``the keys under config/``."""
    keys = "multi-value keys" if kind == "mv" else "keys"
    return f"the {keys} under {quote(prefix)}" if prefix else f"all {keys}"


def how_to_switch_on(kind: str, prefix: str) -> str:
    keys = f"--prefix {quote(prefix)}" if prefix else "--all"
    flags = f"{'--mv ' if kind == 'mv' else ''}--keep 30d {keys}"
    return f"to switch it on, run `kvgossip history {flags}`"


def is_recorded(policies: Sequence[HistoryPolicy], kind: str, name: str, *, is_prefix: bool) -> bool:
    """True if history is on for the key, or for some of the keys with the prefix."""
    has_longer = any(
        candidate.kind == kind and candidate.keep_ms and candidate.prefix.startswith(name)
        for candidate in policies
    )
    return (is_prefix and has_longer) or _covering(policies, kind, name) is not None


def other_kind_hint(client: Client, kind: str, name: str, *, is_prefix: bool) -> str:
    """Return a hint to add or omit ``--mv`` if only the other key type has a policy, or an empty string."""
    policies = client.call(calls.policies())
    recorded = [
        candidate for candidate in ("kv", "mv") if is_recorded(policies, candidate, name, is_prefix=is_prefix)
    ]
    if not recorded or kind in recorded:
        return ""
    keys, remedy = ("multi-value", "add") if kind == "kv" else ("last-write-wins", "leave out")
    return f"; only {keys} keys have a history policy there, so {remedy} --mv if you mean those"


def _confirm_lower_limit(client: Client, kind: str, prefix: str, old_limit: int, limit: int) -> None:
    keys = describe_keys(kind, prefix)
    with suppress(CommandError):  # an operator need not have the permission to read the keys
        keys += f" ({client.call(listings.count(kind, raw(prefix))):,} at present)"
    require_confirmation(
        f"lower the limit from {old_limit:,} to {limit:,}, and erase older versions of {keys}"
    )


def _covering(policies: Sequence[HistoryPolicy], kind: str, name: str) -> HistoryPolicy | None:
    """Return the policy with the longest prefix of ``name``; None if there is none or it disables history."""
    matching = [
        candidate for candidate in policies if candidate.kind == kind and name.startswith(candidate.prefix)
    ]
    longest = max(matching, key=lambda candidate: len(candidate.prefix), default=None)
    return longest if longest is not None and longest.keep_ms else None


def _has_versions(client: Client, kind: str, key: str) -> bool | None:
    """Return whether the node has versions of the key, or None if it does not say."""
    try:
        return bool(client.call(calls.versions(kind, raw(key))).versions)
    except CommandError:  # an operator need not have the permission to read the key
        return None


def _row(policy: HistoryPolicy, *, is_plain: bool) -> tuple[str, ...]:
    prefix = policy.prefix if policy.prefix or is_plain else "(all keys)"
    if not policy.keep_ms:
        return prefix, policy.kind, "off", "-", "-"
    return prefix, policy.kind, _keep_text(policy), str(policy.versions), format_time(policy.since_ms)


def _keep_text(policy: HistoryPolicy) -> str:
    return format_exact_duration(policy.keep_ms)
