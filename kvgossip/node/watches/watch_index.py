"""Finds the watches (clients' change feeds) that follow a changed key, without testing every watch.

Watches are indexed by key or by prefix, and a change needs one lookup per distinct prefix length. With
watches on ``a/``, ``b/`` and ``app/``, the key ``app/x`` is looked up as the prefixes ``ap`` and ``app/``.
"""

from collections import Counter
from collections.abc import Iterable, Iterator

from kvgossip.model.ids import Key
from kvgossip.node.watches.cursor import Watch
from kvgossip.node.watches.target import WatchTarget

_Table = dict[Key, dict[Watch, None]]
"""The inner dicts serve as sets with a deterministic order."""


class WatchIndex:
    def __init__(self) -> None:
        self._by_key: _Table = {}
        self._by_prefix: _Table = {}
        self._prefix_lengths: Counter[int] = Counter()
        """How many watched prefixes have each length."""

    def add(self, watch: Watch) -> None:
        for key in _exact_keys(watch.target):
            self._by_key.setdefault(key, {})[watch] = None
        for prefix in _prefixes(watch.target):
            self._by_prefix.setdefault(prefix, {})[watch] = None
            self._prefix_lengths[len(prefix)] += 1

    def remove(self, watch: Watch) -> None:
        for key in _exact_keys(watch.target):
            _remove_from(self._by_key, key, watch)
        for prefix in _prefixes(watch.target):
            _remove_from(self._by_prefix, prefix, watch)
            self._prefix_lengths[len(prefix)] -= 1
            if not self._prefix_lengths[len(prefix)]:
                del self._prefix_lengths[len(prefix)]

    def matching(self, key: Key) -> Iterator[Watch]:
        yield from self._by_key.get(key, ())
        for length in self._prefix_lengths:
            yield from self._by_prefix.get(Key(key[:length]), ())

    def check_invariants(self, watches: Iterable[Watch]) -> None:
        lengths: Counter[int] = Counter()
        for watch in watches:
            target = watch.target
            table = self._by_key if target.is_key else self._by_prefix
            is_found = all(watch in table.get(prefix, ()) for prefix in target.prefixes)
            assert is_found, "a watch is missing from the index"
            lengths.update(len(prefix) for prefix in _prefixes(target))
        assert self._prefix_lengths == lengths, "the prefix lengths do not match the watches"


def _exact_keys(target: WatchTarget) -> list[Key]:
    # The target of a single key stores that key as its only prefix.
    keys = list(target.prefixes) if target.is_key else []
    # A watch on the elements of a set or map also follows the row that expires or deletes them all.
    if target.collection:
        keys.append(target.collection)
    return keys


def _prefixes(target: WatchTarget) -> tuple[Key, ...]:
    return () if target.is_key else target.prefixes


def _remove_from(table: _Table, key: Key, watch: Watch) -> None:
    del table[key][watch]
    if not table[key]:
        del table[key]
