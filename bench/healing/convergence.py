"""Times a heal by the values that the nodes return, without timing or causing a read of all of them.

A poll asks the first node that is behind for one missing key. Once that key is right, one request reads what
is left of a sample. The clock stops when the sample is right at every node. Then every value is read at every
node, and one that is still wrong moves the time on to the moment at which it is right.

If the sample is all keys, the time is late by at most one poll and two reads per node. Otherwise a value may
also arrive unnoticed between the sample and its own read, which makes ``verified_s`` the upper bound.
"""

import time
from collections.abc import Callable, Sequence
from contextlib import suppress
from random import Random
from typing import NamedTuple

from bench.healing.store import REQUEST_ERRORS, Store, Values
from kvgossip.lab.local_cluster import NodeProcess

POLL_S = 0.02
POLL_SHARE = 0.02
"""Polls are this share of the elapsed time apart, if that exceeds ``POLL_S``, so that they cost little."""
SAMPLE_KEYS = 100
_PAGE_KEYS = 1_000


class Convergence(NamedTuple):
    """Seconds since the heal began."""

    heal_s: float
    verified_s: float


def choose_sample(keys: Sequence[str], rng: Random) -> list[str]:
    """The last key of each half, which a log delivers last, and random ones for every other order."""
    last = list(dict.fromkeys([keys[-1], keys[len(keys) // 2 - 1]]))
    others = [key for key in keys if key not in last]
    return [*last, *rng.sample(others, min(len(others), SAMPLE_KEYS - len(last)))]


def wait_for_values(
    store: Store, values: Values, sample: Sequence[str], *, healed_s: float, timeout_s: float
) -> Convergence | None:
    """Return None if a value is still wrong ``timeout_s`` after the monotonic time ``healed_s``."""
    right_s = _poll(store, values, [(node, list(sample)) for node in store.nodes], healed_s, timeout_s)
    if right_s is None:
        return None
    keys = sorted(values)
    for start in reversed(range(0, len(keys), _PAGE_KEYS)):
        for node in reversed(store.nodes):
            if wrong := _wrong_keys(store.read_range, node, keys[start : start + _PAGE_KEYS], values):
                right_s = _poll(store, values, [(node, wrong)], healed_s, timeout_s)
                if right_s is None:
                    return None
        store.sleep(0)
    return Convergence(right_s - healed_s, time.monotonic() - healed_s)


def _poll(
    store: Store,
    values: Values,
    pending: list[tuple[NodeProcess, list[str]]],
    healed_s: float,
    timeout_s: float,
) -> float | None:
    """Return the monotonic time at which the last pending key was seen right, or None at the timeout."""
    deadline_s = healed_s + timeout_s
    while True:
        for node, keys in pending:
            while keys and not _wrong_keys(store.read, node, keys[:1], values):
                keys[:SAMPLE_KEYS] = _wrong_keys(store.read, node, keys[:SAMPLE_KEYS], values)
                if time.monotonic() > deadline_s:
                    return None
            if keys:
                break
        now_s = time.monotonic()
        if now_s > deadline_s:
            return None
        if not any(keys for _, keys in pending):
            return now_s
        store.sleep(max(POLL_S, POLL_SHARE * (now_s - healed_s)))


def _wrong_keys(
    read: Callable[[NodeProcess, Sequence[str]], Values], node: NodeProcess, keys: list[str], values: Values
) -> list[str]:
    """A node that fails the request, such as a Redis replica that is loading, returns no right value."""
    found: Values = {}
    with suppress(*REQUEST_ERRORS):
        found = read(node, keys)
    return [key for key in keys if found.get(key) != values[key]]
