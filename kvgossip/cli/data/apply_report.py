"""Prints the plan and the result of ``kvgossip apply``.

    add     app/db/port
    change  app/db/host
    added 1 key, changed 1 and deleted 0; 12 unchanged

The plan goes to stdout and the summary to stderr. With ``-o json``, stdout gets one object at the end
instead. Values appear only on request, because they may be secrets and the output may be a CI log.
"""

import argparse
import shlex
import sys
from collections import Counter, defaultdict
from collections.abc import Collection, Iterable, Mapping, Sequence
from typing import TextIO

from kvgossip.client.history import calls
from kvgossip.client.history.results import HistoryPolicy
from kvgossip.formats.content_type import is_utf_8
from kvgossip.formats.parsed import notice
from kvgossip.formats.text import pluralize
from kvgossip.model.crdt.value import DEFAULT_CONTENT_TYPE, Value
from kvgossip.model.ids import Key, name_of
from kvgossip.service.history.parsing import format_time
from kvgossip.terminal.exit_code import CommandError
from kvgossip.terminal.output import escape, print_json, print_note
from kvgossip.tools.apply.writer import Plan, Status, WriteResult
from kvgossip.tools.data.reconcile import Action, KeyPair
from kvgossip.tools.remote.batches import display_name, value_fields
from kvgossip.tools.remote.client import Client

Results = Mapping[Key, WriteResult]
_NOT_SENT = WriteResult(Status.PLANNED)


class Report:
    def __init__(
        self, plan: Plan, *, is_json: bool, shows_values: bool, hidden_keys: Collection[Key]
    ) -> None:
        """The values of ``hidden_keys`` are never shown, not even the old ones, which had the same origin."""
        self._plan = plan
        self._is_json = is_json
        self._shows_values = shows_values
        self._hidden_keys = hidden_keys

    def print_plan(self, file: TextIO) -> None:
        for pair in self._plan.changes:
            print(pair.action, display_name(pair.key), *_attribute_changes(pair), sep="\t", file=file)
            if self._shows_values and pair.key in self._hidden_keys:
                print("  (from outside the source; --diff-all shows the values)", file=file)
            elif self._shows_values:
                for sign, side in (("-", pair.current), ("+", pair.wanted)):
                    for value in side.values:
                        print(f"  {sign} {_value_text(value)}", file=file)
        file.flush()

    def print_dry_run(self) -> None:
        if self._is_json:
            print_json(self._document({}, undo=None, is_dry_run=True))
        self._print_summary("would add {}, change {:,} and delete {:,}", self._plan.changes)

    def print_results(self, results: Results, undo: str | None) -> None:
        if self._is_json:
            print_json(self._document(results, undo=undo, is_dry_run=False))
        _print_errors(results)
        by_status: dict[Status, list[KeyPair]] = defaultdict(list)
        for pair in self._plan.changes:
            by_status[results.get(pair.key, _NOT_SENT).status].append(pair)
        self._print_summary("added {}, changed {:,} and deleted {:,}", by_status[Status.WRITTEN])
        if by_status[Status.UNCHANGED]:
            print_note(f"another client had already made {len(by_status[Status.UNCHANGED]):,} of the changes")
        remaining = by_status[Status.CONFLICT] + by_status[Status.FAILED] + by_status[Status.PLANNED]
        if remaining:
            print_note(
                f"{pluralize(len(remaining), 'change')} did not complete; see what remains with --dry-run"
                " --diff, and run the command again to apply it"
            )
        if undo is not None:
            print(f"to undo: {escape(undo)}", file=sys.stderr)

    def _print_summary(self, template: str, pairs: Iterable[KeyPair]) -> None:
        counts = Counter(pair.action for pair in pairs)
        changes = template.format(
            pluralize(counts[Action.ADD], "key"), counts[Action.CHANGE], counts[Action.DELETE]
        )
        print(f"{changes}; {self._plan.unchanged_count:,} unchanged", file=sys.stderr)
        if self._plan.extra_count:
            extra = pluralize(self._plan.extra_count, "key")
            print_note(f"the prefix also has {extra} that the files lack; see --prune")
        for reason, keys in self._plan.kept.items():
            message = f"kept {pluralize(len(keys), 'key')} that only --force-prune deletes, because {reason}"
            for line in notice(message, (name_of(key).decode() for key in keys)):
                print_note(line)

    def _document(self, results: Results, *, undo: str | None, is_dry_run: bool) -> dict[str, object]:
        changes = [self._change_fields(pair, results.get(pair.key, _NOT_SENT)) for pair in self._plan.changes]
        return {
            "prefix": self._plan.prefix,
            "dry_run": is_dry_run,
            "changes": changes,
            "unchanged": self._plan.unchanged_count,
            "extra": self._plan.extra_count,
            "kept": sum(map(len, self._plan.kept.values())),
            "undo": undo,
        }

    def _change_fields(self, pair: KeyPair, result: WriteResult) -> dict[str, object]:
        name = name_of(pair.key).decode()
        fields: dict[str, object] = {"action": pair.action, "key": name, "status": result.status}
        if result.error:
            fields["error"] = result.error
        if self._shows_values and pair.key in self._hidden_keys:
            fields["values_hidden"] = True
        elif self._shows_values:
            for field, side in (("old", pair.current), ("new", pair.wanted)):
                fields[field] = value_fields(side.values[0]) if side.values else None
        return fields


def undo_command(arguments: argparse.Namespace, prefix: str, results: Results) -> str | None:
    """Return the ``revert`` command that undoes the run, or None if the cluster keeps no history of it.

    Its time is one millisecond before the node's timestamp of the first write, so it does not depend on the
    local clock. Warn if it may not undo every write.
    """
    written = {key: result for key, result in results.items() if result.status is Status.WRITTEN}
    if not written:
        return None
    before_ms = min(result.written_ms for result in written.values()) - 1
    words = [
        "kvgossip",
        "revert",
        *(("--prefix", prefix) if prefix else ("--all",)),
        "--to",
        format_time(before_ms),
    ]
    command = shlex.join(words + _connection_flags(arguments))
    try:
        policies = Client(arguments.url).call(calls.policies())
    except CommandError:
        print_note(f"could not find out whether history is on; if it is, undo the writes with: {command}")
        return None
    unrecorded_count = sum(
        result.is_unrecorded or not _has_history(key, policies, before_ms) for key, result in written.items()
    )
    if unrecorded_count == len(written):
        return None
    if unrecorded_count:
        print_note(f"the history lacks {pluralize(unrecorded_count, 'write')}, which revert cannot undo")
    return command


def _has_history(key: Key, policies: Sequence[HistoryPolicy], at_ms: int) -> bool:
    name = name_of(key).decode()
    matching = [policy for policy in policies if policy.kind == "kv" and name.startswith(policy.prefix)]
    longest = max(matching, key=lambda policy: len(policy.prefix), default=None)
    return longest is not None and longest.keep_ms > 0 and longest.since_ms <= at_ms


def _connection_flags(arguments: argparse.Namespace) -> list[str]:
    """Return the flags that lead to the same cluster. They contain no password or token."""
    flags = ["--url", str(arguments.url)]
    for kind in ("credentials", "ca", "token"):
        if (path := getattr(arguments, f"{kind}_file")) is not None:
            flags += [f"--{kind}-file", str(path)]
    return [*flags, "--allow-plaintext"] if arguments.allow_plaintext else flags


def _print_errors(results: Results) -> None:
    """Print a line for each conflict. Concurrent requests tend to fail alike, so failures are grouped."""
    failed_names: dict[str, list[str]] = defaultdict(list)
    for key, result in sorted(results.items()):
        if result.status is Status.CONFLICT:
            print_note(f"{display_name(key)}: {result.error}")
        elif result.status is Status.FAILED:
            failed_names[result.error].append(name_of(key).decode())
    for error, names in failed_names.items():
        for line in notice(f"{error}; affected keys", names):
            print_note(line)


def _attribute_changes(pair: KeyPair) -> list[str]:
    """Describe what a change does besides replacing the bytes, which may even be equal."""
    if pair.action is not Action.CHANGE:
        return []
    (old,), (new,) = pair.current.values, pair.wanted.values
    changes = ["removes the TTL"] if old.expires_ms else []
    if old.content_type != new.content_type:
        changes.append(f"sets the content type to {new.content_type or DEFAULT_CONTENT_TYPE}")
    return changes


def _value_text(value: Value) -> str:
    if is_utf_8(value.body):
        return escape(value.body.decode())
    return f"({pluralize(len(value.body), 'byte')} of binary data)"
