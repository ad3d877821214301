"""Makes the keys of a cluster equal to a source, by writing only those that differ.

    pairs = compare(source_keys, read_range(nodes, Kind.KV, "app/"))
    for outcome in write_differences(nodes, pairs):
        print(outcome.pair.action, outcome.pair.key, outcome.failure)

Both steps stream. Between them, a caller can show the pairs as a plan, or leave out the deletes. Two keys are
equal if their values, content types and expiry times are. A counter is copied as its total, so repeating a
write is harmless.
"""

from collections.abc import Iterable, Iterator, Sequence
from enum import StrEnum
from typing import NamedTuple

from kvgossip.model.ids import Key, collection_of, is_element
from kvgossip.tools.data.key_writer import (
    BATCH_BYTES_MAX,
    BATCH_KEYS_MAX,
    KeyChange,
    merge_join,
    plan_replace,
    plan_ttl_removals,
    write_changes,
)
from kvgossip.tools.remote.batches import touch_operation
from kvgossip.tools.remote.client import Client
from kvgossip.tools.remote.current_values import CurrentValues, read_current_values
from kvgossip.tools.remote.nodes import Nodes

KeyState = tuple[Key, CurrentValues]
ABSENT = CurrentValues(values=(), context=None, etag=None)


class Action(StrEnum):
    ADD = "add"
    CHANGE = "change"
    DELETE = "delete"
    KEEP = "keep"


class KeyPair(NamedTuple):
    """One key as the source has it (``wanted``) and as the destination has it (``current``)."""

    key: Key
    wanted: CurrentValues
    current: CurrentValues

    @property
    def has_equal_values(self) -> bool:
        return set(self.wanted.values) == set(self.current.values)

    @property
    def has_equal_collection_ttl(self) -> bool:
        return self.wanted.collection_expires_ms == self.current.collection_expires_ms

    @property
    def action(self) -> Action:
        if not self.wanted.values:
            return Action.DELETE if self.current.values else Action.KEEP
        if not self.current.values:
            return Action.ADD
        return Action.KEEP if self.has_equal_values and self.has_equal_collection_ttl else Action.CHANGE


class Outcome(NamedTuple):
    pair: KeyPair
    failure: str = ""
    """Empty if the key was written. Otherwise, the rest of a sentence that starts with the key's name."""


def compare(source: Iterable[KeyState], destination: Iterable[KeyState]) -> Iterator[KeyPair]:
    """Pair the keys of two sorted listings, including the keys that are equal."""
    for key, wanted, current in merge_join(source, destination, absent=ABSENT):
        yield KeyPair(key, wanted, current)


def compare_keys(source: Sequence[KeyState], destination: Nodes) -> Iterator[KeyPair]:
    """Pair distinct keys, in any order, with their state at ``destination``. Raises ``CommandError``."""
    current_values = read_current_values(destination, [key for key, _ in source])
    for (key, wanted), current in zip(source, current_values, strict=True):
        yield KeyPair(key, wanted, current)


def write_differences(nodes: Nodes, pairs: Iterable[KeyPair]) -> Iterator[Outcome]:
    """Write the pairs that differ in batches, and yield the outcome of each.

    A key that changed since it was compared is overwritten, except that an ``mv`` key keeps the new value as
    a sibling. Raises ``CommandError`` if no node accepts writes; the last batch may then be partly written.
    """
    for batch in _in_batches(pair for pair in pairs if pair.action is not Action.KEEP):
        key_failures = _write_values(nodes, batch)
        ttl_failures = _write_collection_ttls(nodes, batch)
        for pair in batch:
            ttl_failure = ttl_failures.get(collection_of(pair.key), "") if is_element(pair.key) else ""
            yield Outcome(pair, key_failures.get(pair.key, ttl_failure))


def _in_batches(pairs: Iterable[KeyPair]) -> Iterator[list[KeyPair]]:
    batch: list[KeyPair] = []
    size = 0
    for pair in pairs:
        batch.append(pair)
        size += sum(len(value.body) for value in pair.wanted.values + pair.current.values)
        if len(batch) == BATCH_KEYS_MAX or size >= BATCH_BYTES_MAX:
            yield batch
            batch, size = [], 0
    if batch:
        yield batch


def _write_values(nodes: Nodes, batch: Sequence[KeyPair]) -> dict[Key, str]:
    """Put or delete the keys whose values differ, and return the failures by key."""
    writable: list[KeyChange] = []
    failures: dict[Key, str] = {}
    for pair in batch:
        if pair.has_equal_values:
            continue
        change = plan_replace(pair.key, pair.wanted.values, pair.current)
        if change.limit_violation:
            failures[pair.key] = f"was not changed: {change.limit_violation}"
        else:
            writable.append(change)
    return failures | write_changes(Client(nodes), writable)


def _write_collection_ttls(nodes: Nodes, batch: Sequence[KeyPair]) -> dict[Key, str]:
    """Give the batch's sets and maps the TTLs of the source, and return the failures by set or map.

    This follows the puts, because a node neither accepts nor reports the TTL of an empty set or map.
    """
    new_ttls: dict[Key, int] = {}
    added_without_ttl: list[Key] = []
    for pair in batch:
        if not is_element(pair.key) or pair.action is Action.DELETE:
            continue
        if not pair.has_equal_collection_ttl:
            new_ttls[collection_of(pair.key)] = pair.wanted.collection_expires_ms
        elif pair.action is Action.ADD:
            added_without_ttl.append(pair.key)
    touches = [KeyChange(key, [touch_operation(key, expires_ms)]) for key, expires_ms in new_ttls.items()]
    return write_changes(Client(nodes), touches + plan_ttl_removals(nodes, added_without_ttl))
