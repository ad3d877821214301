"""What ``kvgossip revert`` prints: the keys, a summary, and warnings about what the revert does not cover."""

import sys
from collections import Counter
from collections.abc import Sequence
from shlex import quote

from kvgossip.cli.history.table import ShortIds
from kvgossip.cli.history.times import shown_time
from kvgossip.cli.terminal.humanize import counted
from kvgossip.cli.terminal.output import escape, note, print_json, print_rows, table_lines
from kvgossip.client.history.results import Reverted, RevertedKey

PREVIEW_KEYS_MAX = 20
_HEADER = ("ACTION", "KEY", "VERSION", "REASON")
_REASONS = {
    "expired": "its value of that time has expired since; restore that version with --ttl",
    "not-reached": "its history does not reach that time",
    "incremented": "it was incremented since, which is not recorded",
    "purged": "its value of that time was purged",
    "changed": "somebody wrote it during the revert",
}


def print_report(result: Reverted, output: str, *, is_dry: bool, is_single: bool) -> None:
    """The table lists all keys of a dry run, and otherwise only those that were left alone."""
    summary = _summary(result, is_dry=is_dry, is_single=is_single)
    if output == "json":
        print_json(_document(result, is_dry=is_dry))
    elif output == "plain":
        print_rows(output, (), [(one.action, one.key, ",".join(one.versions)) for one in result.keys])
        sys.stdout.flush()
        print(summary, file=sys.stderr)
    else:
        shows_all = is_dry and result.to is not None
        listed = [
            one for one in result.keys if one.action in _REASONS or (shows_all and one.action != "unchanged")
        ]
        if listed:
            print_rows(output, *_table(listed))
        print(summary)
    _warn(result)


def print_preview(result: Reverted) -> None:
    """Show what a revert would do before the question. It goes to stderr, so stdout has only the result."""
    lines = table_lines(*_table(result.keys[:PREVIEW_KEYS_MAX]), None)
    if len(result.keys) > PREVIEW_KEYS_MAX:
        lines.append(f"and {len(result.keys) - PREVIEW_KEYS_MAX:,} more; --dry-run lists them all")
    print(*lines, _summary(result, is_dry=True, is_single=False), sep="\n", file=sys.stderr)
    _warn(result)


def warn_of_unconfirmed(preview: Reverted, result: Reverted) -> None:
    """Name the keys that the revert wrote although its preview did not say so."""
    confirmed = {(one.key, one.action) for one in preview.written}
    for one in result.written:
        if (one.key, one.action) not in confirmed:
            verb = "restored" if one.action == "restore" else "deleted"
            note(f"also {verb} {quote(one.key)}, which was not in the preview")


def exact_time(result: Reverted) -> str | None:
    """The time of the revert in RFC 3339, to the millisecond. None for a revert to a version."""
    return None if result.to is None else result.to.isoformat(timespec="milliseconds").replace("+00:00", "Z")


def _table(keys: Sequence[RevertedKey]) -> tuple[Sequence[str], list[Sequence[str]]]:
    """The header and the rows. The last column is left out if no key has a reason."""
    words = dict.fromkeys(_REASONS, "failed") | {"expired": "skipped"}
    short = ShortIds(version for one in keys for version in one.versions)
    rows = [
        (
            words.get(one.action, one.action),
            one.key,
            ", ".join(map(short, one.versions)) or "-",
            _REASONS.get(one.action, ""),
        )
        for one in keys
    ]
    end = None if any(one.action in _REASONS for one in keys) else -1
    return _HEADER[:end], [row[:end] for row in rows]


def _summary(result: Reverted, *, is_dry: bool, is_single: bool) -> str:
    counts = Counter[str](one.action for one in result.keys)
    verbs = (
        {"restore": "restore", "delete": "delete"} if is_dry else {"restore": "restored", "delete": "deleted"}
    )
    if result.to is None:
        target = f"version {result.keys[0].versions[0]}"
    else:
        target = f"the state of {shown_time(int(result.to.timestamp()) * 1_000)} UTC"
    done = [
        f"{verb} {escape(result.keys[0].key) if is_single else counted(counts[action], 'key')}"
        for action, verb in verbs.items()
        if counts[action]
    ]
    parts = [f"{'would ' * is_dry}{' and '.join(done)}"] if done else []
    if counts["expired"]:
        parts.append(f"{'would skip' if is_dry else 'skipped'} {counted(counts['expired'], 'expired key')}")
    if result.failed:
        parts.append(f"{'cannot' if is_dry else 'could not'} revert {counted(len(result.failed), 'key')}")
    return f"revert to {target}: {'; '.join(parts) or 'nothing to change'}"


def _warn(result: Reverted) -> None:
    if result.unsynchronized:
        names = ", ".join(result.unsynchronized)
        note(f"could not synchronize with {names}; writes that exist only there are not reverted")
    if result.not_covered:
        names = ", ".join(f"{kind} {quote(name)}" for kind, name in result.not_covered)
        note(f"sets and maps have no history, so these are not covered: {names}")
    if result.is_beyond_retention:
        note(
            "that time is beyond what the history of some keys retains; keys whose versions have all expired"
            " are neither listed nor restored"
        )
    if result.is_partly_covered:
        note("history is off for a part of this prefix; keys that were deleted there may not be listed")
    unrecorded = sum(one.is_unrecorded for one in result.keys)
    if unrecorded:
        note(f"the node could not record the revert of {counted(unrecorded, 'key')} in the history")


def _document(result: Reverted, *, is_dry: bool) -> dict[str, object]:
    """The fields of the HTTP API, for all pages together."""
    return {
        "to": exact_time(result),
        "dry_run": is_dry,
        "keys": [
            {"key": one.key, "action": one.action, "versions": one.versions}
            | ({"unrecorded": True} if one.is_unrecorded else {})
            for one in result.keys
        ],
        "unsynchronized": result.unsynchronized,
        "not_covered": [{"kind": kind, "key": name} for kind, name in result.not_covered],
        "is_beyond_retention": result.is_beyond_retention,
        "is_partly_covered": result.is_partly_covered,
    }
