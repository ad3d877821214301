"""Give keys of a running node the values that they should have, as new writes.

First the node is asked what it has, so nothing is written that is already there. The values are then sent in
a batch, and those that the node had no room for are sent again. An ``mv`` key gets one write for each value.
"""

import sys
import time
from collections.abc import Iterable, Iterator, Sequence
from dataclasses import dataclass

from kvgossip.cli.client.batches import (
    Operation,
    described,
    named,
    perform,
    refusal_in,
    shown_name,
)
from kvgossip.cli.client.client import Client
from kvgossip.cli.client.current_values import Present
from kvgossip.cli.flags.nodes import Nodes
from kvgossip.cli.terminal.exit_code import CommandError, ExitCode
from kvgossip.cli.terminal.humanize import counted
from kvgossip.cli.terminal.output import Listing
from kvgossip.config import ENTRY_BYTES_MAX, SIBLINGS_MAX
from kvgossip.model.crdt.value import Value
from kvgossip.model.ids import Key

KEYS_AT_ONCE = 256
BYTES_AT_ONCE = 4 << 20
"""Values that are held at a time."""
SIBLING_BYTES = 64
"""More than a sibling takes in its entry beside its value and content type."""
OVERLOAD_TRIES_MAX = 10
PAUSE_S = 1.0

Values = tuple[Value, ...]
Wanted = tuple[Key, Values]
"""A key and the values that it should have."""


@dataclass(slots=True)
class KeyChange:
    """What it takes to give a key its values: one operation, or one for each sibling."""

    key: Key
    operations: Sequence[Operation]
    obstacle: str = ""
    """Why a client cannot write all of them; empty if it can. The first one would replace what is there."""

    @property
    def op(self) -> str:
        return str(self.operations[0]["op"])

    @property
    def text(self) -> str:
        return f"{self.op}\t{self.operations[0]['kind']}\t{shown_name(self.key)}"


@dataclass(slots=True)
class Counts:
    """What became of the keys."""

    put: int = 0
    delete: int = 0
    failed: int = 0


class _StoppedError(CommandError):
    """The node takes no more writes. ``begun``: the keys of this batch that it had changed, or in part."""

    def __init__(self, refusal: CommandError, begun: set[Key]) -> None:
        super().__init__(str(refusal), refusal.code)
        self.begun = begun


def in_parts(wanted: Iterable[Wanted]) -> Iterator[list[Wanted]]:
    """As many keys at a time as one batch should read and write. A key comes at most once in a part."""
    part: dict[Key, Values] = {}
    size = 0
    for key, values in wanted:
        if key in part or len(part) == KEYS_AT_ONCE or size >= BYTES_AT_ONCE:
            yield list(part.items())
            part, size = {}, 0
        part[key] = values
        size += sum(len(value.body) for value in values)
    if part:
        yield list(part.items())


def replace(key: Key, values: Values, present: Present) -> KeyChange:
    """Make these the only values of a key, or delete it if there are none.

    They replace what was read. What somebody else writes to an ``mv`` key meanwhile stays beside them.
    """
    seen = {"context": present.context} if present.context else {}
    operations = [{"op": "put", **named(key), **described(value), **seen} for value in values]
    return KeyChange(
        key, operations or [{"op": "delete", **named(key), **seen}], _find_obstacle(values, present.context)
    )


def add(key: Key, values: Sequence[Value]) -> KeyChange:
    """Put values beside those that an ``mv`` key has."""
    return KeyChange(key, [{"op": "put", **named(key), **described(value)} for value in values])


def carry_out(nodes: Nodes, changes: Sequence[KeyChange], counts: Counts, *, preview: Listing | None) -> None:
    """Perform the changes, or only add them to ``preview``, and name the keys that could not be changed.

    Raises ``CommandError`` if the node takes no more writes.
    """
    possible = [change for change in changes if not change.obstacle]
    failed = {c.key: f"was not changed: {c.obstacle}" for c in changes if c.obstacle}
    if preview is not None:
        for change in possible:
            preview.add(change.text, {"op": change.op, **named(change.key)})
    else:
        try:
            failed |= write_changes(Client(nodes), possible)
        except _StoppedError as stopped:
            changed = [change.op for change in possible if change.key in stopped.begun]
            counts.put += changed.count("put")
            counts.delete += changed.count("delete")
            put, deleted = counts.put, counts.delete
            if not put + deleted:
                raise
            raise CommandError(
                f"{stopped}. Before that, this command had put {counted(put, 'key')} and deleted"
                f" {deleted:,}. Run it again once the node accepts writes; it will apply only the remaining"
                " changes",
                stopped.code,
            ) from None
    for change in changes:
        if change.key in failed:
            counts.failed += 1
        elif change.op == "put":
            counts.put += 1
        else:
            counts.delete += 1
    for key, outcome in failed.items():
        print(f"kvgossip: {shown_name(key)} {outcome}", file=sys.stderr)


def write_changes(client: Client, changes: Sequence[KeyChange]) -> dict[Key, str]:
    """Perform the changes. Returns what became of the keys that could not be changed, or only in part.

    Raises ``_StoppedError`` if the node takes no more writes.
    """
    refused: dict[Key, str] = {}
    begun: set[Key] = set()
    left = [(change.key, operation) for change in changes for operation in change.operations]
    for tries_left in reversed(range(OVERLOAD_TRIES_MAX)):
        again: list[tuple[Key, Operation]] = []
        answers = perform(client, [operation for _, operation in left])
        for (key, operation), answer in zip(left, answers, strict=True):
            if operation["op"] == "touch" and again and again[-1][0] == key:
                again.append((key, operation))  # it must follow the elements, which have to be sent again
                continue
            if answer["status"] in (201, 204) or (operation["op"], answer["status"]) == ("touch", 404):
                begun.add(key)
                continue
            refusal = refusal_in(answer)
            if answer["problem"]["type"] == "/problems/overloaded" and tries_left:
                again.append((key, operation))
            elif refusal.code is ExitCode.UNHEALTHY:
                raise _StoppedError(refusal, begun)
            else:
                refused[key] = str(refusal)
        if not again:
            break
        left = again
        time.sleep(PAUSE_S)
    return {
        key: f"{'has only some of its values' if key in begun else 'was not changed'}: {why}"
        for key, why in refused.items()
    }


def _find_obstacle(values: Values, context: str | None) -> str:
    """Why a client cannot write these siblings to one key; empty if it can. Merges may make larger entries.

    An entry has the values and what it covers, which is shorter than the context of its key.
    """
    if len(values) > SIBLINGS_MAX:
        return f"it had {len(values)} values, but a client can write at most {SIBLINGS_MAX}"
    size = len(context or "") + sum(len(v.body) + len(v.content_type) + SIBLING_BYTES for v in values)
    if size > ENTRY_BYTES_MAX:
        return f"its values had {size:,} bytes, but a client can write at most {ENTRY_BYTES_MAX:,}"
    return ""
