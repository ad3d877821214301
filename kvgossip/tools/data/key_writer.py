"""Brings keys on a running node to their desired values with ordinary client writes.

The writes are sent in batches, and those that the node rejects as overloaded are retried. An ``mv`` key gets
one write per sibling. A batch that puts elements of a collection with a TTL also touches the collection, so
an interrupted command leaves at most that batch without one.
"""

import sys
import time
from collections.abc import Iterable, Iterator, Mapping, Sequence
from dataclasses import dataclass
from heapq import merge
from itertools import groupby
from math import inf
from operator import itemgetter

from kvgossip.config import ENTRY_BYTES_MAX, SIBLINGS_MAX
from kvgossip.formats.text import pluralize
from kvgossip.model.crdt.value import Value
from kvgossip.model.ids import Key, collection_of, is_element
from kvgossip.terminal.exit_code import CommandError, ExitCode
from kvgossip.terminal.output import Listing
from kvgossip.terminal.progress import PROGRESS
from kvgossip.tools.remote.batches import (
    BatchOperation,
    display_name,
    error_from_result,
    key_fields,
    send_batch,
    touch_operation,
    value_fields,
)
from kvgossip.tools.remote.client import Client
from kvgossip.tools.remote.current_values import CurrentValues, read_current_values
from kvgossip.tools.remote.nodes import Nodes

BATCH_KEYS_MAX = 256
BATCH_BYTES_MAX = 4 << 20
"""Limits the total size of the values in memory at a time."""
SIBLING_OVERHEAD_BYTES = 64
"""An upper bound on the encoded size of a sibling, excluding its value and content type."""
OVERLOAD_TRIES_MAX = 10
RETRY_DELAY_S = 1.0


Values = tuple[Value, ...]
type KeyValues = tuple[Key, Values]


@dataclass(slots=True)
class KeyChange:
    """The writes that give a key its desired values: one operation, or one per sibling."""

    key: Key
    operations: Sequence[BatchOperation]
    limit_violation: str = ""
    """The limit that keeps a client from writing all siblings, or an empty string.

    Such a change is skipped entirely, because its first write would already replace the stored values.
    """

    @property
    def op(self) -> str:
        return str(self.operations[0]["op"])

    @property
    def text(self) -> str:
        return f"{self.op}\t{self.operations[0]['kind']}\t{display_name(self.key)}"


@dataclass(slots=True)
class WriteCounts:
    put: int = 0
    delete: int = 0
    failed: int = 0


class _WritesRejectedError(CommandError):
    """The node stopped accepting writes after this batch fully or partly wrote ``changed_keys``."""

    def __init__(self, rejection: CommandError, changed_keys: set[Key]) -> None:
        super().__init__(str(rejection), rejection.code)
        self.changed_keys = changed_keys


# -- planning


def merge_join[State](
    left: Iterable[tuple[Key, State]], right: Iterable[tuple[Key, State]], *, absent: State
) -> Iterator[tuple[Key, State, State]]:
    """Yield every key of two sorted sequences in order, with its state on the left and on the right.

    This is a streaming full outer join. A key is ``absent`` on one side only once that side has yielded a
    later key or ended without an error.
    """
    merged = merge(
        ((key, "left", state) for key, state in left),
        ((key, "right", state) for key, state in right),
        key=itemgetter(0),
    )
    for key, group in groupby(merged, key=itemgetter(0)):
        by_side = {side: state for _, side, state in group}
        yield key, by_side.get("left", absent), by_side.get("right", absent)


def in_batches(items: Iterable[KeyValues]) -> Iterator[list[KeyValues]]:
    """Group keys into batches of limited count and size. No key occurs twice in one batch."""
    batch: dict[Key, Values] = {}
    size = 0
    for key, values in items:
        if key in batch or len(batch) == BATCH_KEYS_MAX or size >= BATCH_BYTES_MAX:
            yield list(batch.items())
            batch, size = {}, 0
        batch[key] = values
        size += sum(len(value.body) for value in values)
    if batch:
        yield list(batch.items())


def plan_replace(key: Key, values: Values, current: CurrentValues) -> KeyChange:
    """Plan to make ``values`` the only values of a key, or to delete the key if there are none.

    The writes replace what was read. A concurrent write to an ``mv`` key survives as a sibling.
    """
    context = {"context": current.context} if current.context else {}
    operations = [{"op": "put", **key_fields(key), **value_fields(value), **context} for value in values]
    return KeyChange(
        key,
        operations or [{"op": "delete", **key_fields(key), **context}],
        _find_limit_violation(values, current.context),
    )


def plan_add_siblings(key: Key, values: Sequence[Value]) -> KeyChange:
    """Plan to add ``values`` to the existing siblings of an ``mv`` key.

    The puts carry no causal context, so they replace nothing.
    """
    return KeyChange(key, [{"op": "put", **key_fields(key), **value_fields(value)} for value in values])


def _find_limit_violation(values: Values, context: str | None) -> str:
    """Explain why a client cannot write these siblings to one key, or return an empty string.

    Merges can produce larger entries than clients may write. The length of ``context`` serves as an upper
    bound for the size of the entry's version vector.
    """
    if len(values) > SIBLINGS_MAX:
        return f"it had {len(values)} values, but a client can write at most {SIBLINGS_MAX}"
    size = len(context or "") + sum(
        len(v.body) + len(v.content_type) + SIBLING_OVERHEAD_BYTES for v in values
    )
    if size > ENTRY_BYTES_MAX:
        return f"its values had {size:,} bytes, but a client can write at most {ENTRY_BYTES_MAX:,}"
    return ""


# -- writing


def apply_changes(
    nodes: Nodes, changes: Sequence[KeyChange], counts: WriteCounts, *, preview: Listing | None
) -> None:
    """Apply the changes, or only add them to ``preview``. Report failed keys on stderr.

    Raises ``CommandError`` if the node stops accepting writes.
    """
    writable = [change for change in changes if not change.limit_violation]
    failed = {c.key: f"was not changed: {c.limit_violation}" for c in changes if c.limit_violation}
    if preview is not None:
        for change in writable:
            preview.add(change.text, {"op": change.op, **key_fields(change.key)})
    else:
        try:
            failed |= write_changes(Client(nodes), writable)
        except _WritesRejectedError as error:
            changed = [change.op for change in writable if change.key in error.changed_keys]
            counts.put += changed.count("put")
            counts.delete += changed.count("delete")
            put, deleted = counts.put, counts.delete
            PROGRESS.summary = ""  # the error has the exact counts
            if not put + deleted:
                raise
            raise CommandError(
                f"{error}. Before that, this command had put {pluralize(put, 'key')} and deleted"
                f" {deleted:,}. Run it again once the node accepts writes; it will apply only the remaining"
                " changes",
                error.code,
            ) from None
    for change in changes:
        if change.key in failed:
            counts.failed += 1
        elif change.op == "put":
            counts.put += 1
        else:
            counts.delete += 1
    for key, outcome in failed.items():
        print(f"kvgossip: {display_name(key)} {outcome}", file=sys.stderr)


def write_changes(client: Client, changes: Sequence[KeyChange]) -> dict[Key, str]:
    """Send the changes, and return an explanation for each key that was not fully written.

    A 404 for a touch is not a failure, because no element is left to expire. Raises ``_WritesRejectedError``
    if the node stops accepting writes.
    """
    rejected: dict[Key, str] = {}
    changed_keys: set[Key] = set()
    pending = [(change.key, operation) for change in changes for operation in change.operations]
    for tries_left in reversed(range(OVERLOAD_TRIES_MAX)):
        retries: list[tuple[Key, BatchOperation]] = []
        results = send_batch(client, [operation for _, operation in pending])
        for (key, operation), result in zip(pending, results, strict=True):
            if operation["op"] == "touch" and retries and retries[-1][0] == key:
                retries.append((key, operation))  # set a collection's TTL after its retried elements
                continue
            if result["status"] in (201, 204) or (operation["op"], result["status"]) == ("touch", 404):
                changed_keys.add(key)
                continue
            rejection = error_from_result(result)
            if result["problem"]["type"] == "/problems/overloaded" and tries_left:
                retries.append((key, operation))
            elif rejection.code is ExitCode.UNHEALTHY:
                raise _WritesRejectedError(rejection, changed_keys)
            else:
                rejected[key] = str(rejection)
        if not retries:
            break
        pending = retries
        time.sleep(RETRY_DELAY_S)
    return {
        key: f"{'has only some of its values' if key in changed_keys else 'was not changed'}: {reason}"
        for key, reason in rejected.items()
    }


# -- the TTLs of collections


type CollectionTtls = Mapping[Key, int]
"""The expiry time, in Unix milliseconds, of each set or map that has one."""


def collection_expiry_ms(ttls: CollectionTtls, key: Key) -> int:
    """Return when the set or map of ``key`` expires; 0 if it never does, or if ``key`` is no element."""
    return ttls.get(collection_of(key), 0) if is_element(key) else 0


def with_effective_expiry(values: Iterable[Value], collection_ms: int) -> set[Value]:
    """Return an element's values with the earlier of their own and their collection's expiry time."""
    if not collection_ms:
        return set(values)
    return {
        value._replace(expires_ms=min(value.expires_ms or collection_ms, collection_ms)) for value in values
    }


def append_touches(changes: Sequence[KeyChange], ttls: CollectionTtls) -> None:
    """Add a touch to the last put of each collection that has a TTL."""
    puts = [change for change in changes if change.op == "put" and collection_expiry_ms(ttls, change.key)]
    last_puts = {collection_of(change.key): change for change in puts}
    for collection, change in last_puts.items():
        change.operations = [*change.operations, touch_operation(collection, ttls[collection])]


def plan_ttl_removals(
    nodes: Nodes, elements: Iterable[Key], needed_until_ms: Mapping[Key, int] | None = None
) -> list[KeyChange]:
    """Plan to remove the TTLs that the collections of these live elements have on the node.

    This reads one element of each, because an unconditional touch would store an extra row per collection.
    A collection in ``needed_until_ms`` keeps a TTL that lasts at least until that time.
    """
    # Any element will do: a read of it also reports the expiry time of its collection.
    probes = {collection_of(element): element for element in elements}
    needed_until_ms = needed_until_ms or {}
    current_values = read_current_values(nodes, list(probes.values()))
    return [
        KeyChange(collection, [touch_operation(collection, 0)])
        for collection, current in zip(probes, current_values, strict=True)
        if 0 < current.collection_expires_ms < needed_until_ms.get(collection, inf)
    ]


def plan_import_ttl_removals(
    nodes: Nodes, batch: Sequence[KeyValues], ttls: CollectionTtls
) -> list[KeyChange]:
    """Plan to remove the TTLs of the imported sets and maps for which the file has none.

    A file without any such TTL may be an export of release 0.4.0 or older, which gives the collection's
    expiry time to its elements. A TTL is then removed only if it would cut an imported element short.
    """
    elements = {key: values[0] for key, values in batch if is_element(key) and collection_of(key) not in ttls}
    permanent = {collection_of(key) for key, value in elements.items() if not value.expires_ms}
    latest_ms: dict[Key, int] = {}
    for key, value in elements.items():
        collection = collection_of(key)
        if not ttls and collection not in permanent:
            latest_ms[collection] = max(value.expires_ms, latest_ms.get(collection, 0))
    return plan_ttl_removals(nodes, elements, latest_ms) if elements else []
