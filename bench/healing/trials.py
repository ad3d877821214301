"""Puts one store through a series of partitions.

A cluster is reused while it heals completely. Before each trial, it has to replicate a write, and none of its
TCP connections may still be retransmitting. After a timeout, a new cluster replaces it.
"""

import time
from collections.abc import Callable, Iterator, Sequence
from contextlib import contextmanager
from dataclasses import dataclass
from pathlib import Path
from random import Random
from threading import Event

from bench.harness.namespaces import Network, network
from bench.healing.convergence import choose_sample, wait_for_values
from bench.healing.store import QUORUM_TIMEOUT_S, REQUEST_ERRORS, REQUEST_TIMEOUT_S, Store, StoreError, Values
from kvgossip.lab.local_cluster import NodeProcess

VALUE_BYTES = 100
_ESTABLISHED = "01"


@dataclass(frozen=True, slots=True)
class Plan:
    """What every store goes through."""

    keys: int
    partitions_s: Sequence[float]
    timeout_s: float
    seed: int
    rest_s: float = 2.0
    """The idle time before each partition."""


@dataclass(frozen=True, slots=True)
class Trial:
    planned_s: float
    partition_s: float
    """Longer than planned if the writes took longer."""
    write_s: float
    majority_accepts: bool
    minority_accepts: bool
    dropped_packets: int
    heal_s: float | None
    """None after a timeout."""
    verified_s: float | None


@dataclass(frozen=True, slots=True)
class Series:
    store: type[Store]
    version: str
    keys: int
    trials: list[Trial]


def partition_lengths(count: int, shortest_s: float, longest_s: float, seed: int) -> list[float]:
    """Draw one length from each of ``count`` equal parts of the range, so that a few cover all of it."""
    rng, step_s = Random(seed), (longest_s - shortest_s) / count
    lengths = [round(shortest_s + (part + rng.random()) * step_s, 2) for part in range(count)]
    rng.shuffle(lengths)
    return lengths


def run_series(
    kind: type[Store],
    plan: Plan,
    interrupted: Event,
    *,
    network_index: int = 0,
    on_started: Callable[[], object] = lambda: None,
) -> Series:
    """Run all trials. ``on_started`` is called when the first cluster works, and may block."""
    trials: list[Trial] = []
    version = ""
    while len(trials) < len(plan.partitions_s):
        with running_cluster(kind, interrupted, network_index) as (store, net):
            if not trials:
                version = store.version()
                on_started()
            for index in range(len(trials), len(plan.partitions_s)):
                trial = _run_trial(store, net, plan, index)
                trials.append(trial)
                outcome = f"over {plan.timeout_s:g}" if trial.heal_s is None else f"{trial.heal_s:.2f}"
                setup = f"{plan.keys:,} keys, partition of {trial.partition_s:.1f} s"
                print(f"{kind.title}, {setup}: {outcome} s", flush=True)
                if trial.heal_s is None:
                    break
    return Series(kind, version, plan.keys, trials)


@contextmanager
def running_cluster(
    kind: type[Store], interrupted: Event, network_index: int
) -> Iterator[tuple[Store, Network]]:
    with kind.unstarted_nodes() as nodes, network(nodes, network_index) as net:
        store = kind(nodes, interrupted)
        store.start()
        _wait_for_replication(store, "started")
        yield store, net


def wait_until_idle(store: Store, prefix: str, rest_s: float) -> None:
    """Wait until the last partition has no more effect. This writes keys under the unused ``prefix``."""
    _wait_for_replication(store, prefix)
    store.retry("stop retransmitting", lambda: not any(map(_is_retransmitting, store.nodes)))
    store.sleep(rest_s)


def _run_trial(store: Store, net: Network, plan: Plan, index: int) -> Trial:
    rng = Random(f"{plan.seed} {index}")
    values = {f"t{index}-{number:07}": rng.randbytes(VALUE_BYTES // 2).hex() for number in range(plan.keys)}
    keys, planned_s = list(values), plan.partitions_s[index]
    sample = choose_sample(keys, rng)
    wait_until_idle(store, f"before-{index}", plan.rest_s)

    net.partition([len(store.nodes)])
    cut_s = time.monotonic()
    sides = (store.nodes[0], store.nodes[-1])
    accepts = [_accepts_write(store, node, f"probe-{index}-{node.name}", planned_s) for node in sides]
    _write(store, [node for node, accepted in zip(sides, accepts, strict=True) if accepted], values)
    write_s = time.monotonic() - cut_s
    if store.read(sides[1], keys[:1]) and store.read(sides[0], keys[:1]):
        raise StoreError(f"a write to {store.title} crossed the partition")
    dropped_packets = net.dropped_packets()
    store.sleep(cut_s + planned_s - time.monotonic())

    healed_s = time.monotonic()
    net.heal()
    times = wait_for_values(store, values, sample, healed_s=healed_s, timeout_s=plan.timeout_s)
    store.check_alive()  # a crash is not a slow heal
    return Trial(
        planned_s=planned_s,
        partition_s=healed_s - cut_s,
        write_s=write_s,
        majority_accepts=accepts[0],
        minority_accepts=accepts[1],
        dropped_packets=dropped_packets,
        heal_s=times.heal_s if times else None,
        verified_s=times.verified_s if times else None,
    )


def _accepts_write(store: Store, node: NodeProcess, key: str, planned_s: float) -> bool:
    """Try a key of its own, because a write without a response may still take effect after the heal."""
    timeout_s = REQUEST_TIMEOUT_S
    if store.waits_for_quorum and node is store.nodes[-1]:
        timeout_s = min(QUORUM_TIMEOUT_S, planned_s / 2)  # a longer wait would extend a short partition
    try:
        store.write(node, {key: "yes"}, timeout_s)
    except REQUEST_ERRORS:
        return False
    return True


def _write(store: Store, writers: Sequence[NodeProcess], values: Values) -> None:
    """Divide the keys among the sides that accept writes, so that every key has to cross the heal."""
    if not writers:
        raise StoreError(f"neither side of {store.title} accepts writes")
    items = list(values.items())
    for index, node in enumerate(writers):
        share = items[index * len(items) // len(writers) : (index + 1) * len(items) // len(writers)]
        for start in range(0, len(share), store.batch_keys):
            store.write(node, dict(share[start : start + store.batch_keys]))
            store.sleep(0)


def _wait_for_replication(store: Store, prefix: str) -> None:
    """Wait until a write reaches all nodes. Each attempt has a new key, in case a write is never sent."""
    keys: list[str] = []

    def has_key(node: NodeProcess) -> bool:
        return bool(store.read(node, keys[-10:]))

    def write_and_check() -> bool:
        keys.append(f"{prefix}-{len(keys)}")
        store.write(store.nodes[0], {keys[-1]: "yes"})
        return all(map(has_key, store.nodes))

    store.retry("replicate a write", write_and_check)


def _is_retransmitting(node: NodeProcess) -> bool:
    """Whether a connection in the node's namespace is in TCP's backoff, left over from a partition."""
    rows = [line.split() for line in Path(f"/proc/{node.process.pid}/net/tcp").read_text().splitlines()[1:]]
    return any(row[3] == _ESTABLISHED and int(row[6], 16) > 0 for row in rows)
