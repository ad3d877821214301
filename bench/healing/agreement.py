"""Measures whether ``kvgossip bench partition`` predicts the heals behind iptables.

All three methods cut one of three nodes off, send single writes to both sides at the same rate throughout the
partition, and stop the clock when the Merkle roots are equal. The two predictions come from the command line,
so they are the figures that a user sees.

iptables and fault rules each reuse one cluster. They mostly wait, so they run at the same time. The simulator
uses all cores, so it runs alone.
"""

import json
import subprocess
import sys
import time
from collections.abc import Callable, Sequence
from concurrent.futures import FIRST_EXCEPTION, ThreadPoolExecutor, wait
from dataclasses import asdict, dataclass
from random import Random
from threading import Event

from bench.harness.environment import Result, build_result
from bench.harness.namespaces import Network
from bench.healing.store import NODE_COUNT, Store, StoreError, request
from bench.healing.stores import Kvgossip
from bench.healing.trials import running_cluster, wait_until_idle
from bench.reporting.heal import format_time, median_time

PARTITIONS_S = (0.5, 1.0, 2.0, 5.0, 20.0)
WRITES_HZ = 30
"""Low enough that a heal is mostly the wait for a connection, because the simulator has no CPU time."""
VALUE_BYTES = 250
POLL_S = 0.01
_KEYS_MIN = 100


@dataclass(frozen=True, slots=True)
class AgreementPlan:
    partitions_s: Sequence[float]
    runs: int
    """For each length and method."""
    timeout_s: float
    seed: int
    rest_s: float = 1.0
    """Each partition follows a random rest of one to two times this, to be out of step with timers."""


@dataclass(frozen=True, slots=True)
class Heal:
    planned_s: float
    partition_s: float
    heal_s: float


class _KvgossipWithFaults(Kvgossip):
    flags = ("--allow-faults",)


def measure_agreement(plan: AgreementPlan) -> dict[str, list[Heal]]:
    """Return the heals by method. Raises ``ClusterError`` or one of ``REQUEST_ERRORS``, also at a timeout."""
    simulated = [
        heal
        for planned_s in plan.partitions_s
        for heal in _run_benchmark(
            planned_s, plan.seed, "--simulate", f"--nodes={NODE_COUNT}", f"--runs={plan.runs}"
        )
    ]
    interrupted = Event()
    # Signals reach only the main thread, so they cannot interrupt the removal of a cluster.
    with ThreadPoolExecutor(len(_REAL_METHODS)) as threads:
        try:
            series = {
                method: threads.submit(_run_series, method, plan, interrupted, index)
                for index, method in enumerate(_REAL_METHODS)
            }
            for finished in wait(series.values(), return_when=FIRST_EXCEPTION).done:
                finished.result()
        finally:
            interrupted.set()
    return {method: each.result() for method, each in series.items()} | {"simulator": simulated}


def summarize_agreement(heals: dict[str, list[Heal]], plan: AgreementPlan) -> Result:
    """Return the result, with a point for each length of partition."""
    points = []
    for planned_s in plan.partitions_s:
        trials = {method: [each for each in heals[method] if each.planned_s == planned_s] for method in heals}
        points.append(
            {
                "parameters": {"partition_s": planned_s},
                "runs": plan.runs,
                "median": {
                    f"{method}_s": median_time([each.heal_s for each in trials[method]]) for method in trials
                },
                "trials": {method: list(map(asdict, trials[method])) for method in trials},
            }
        )
    parameters = {"seed": plan.seed, "writes_hz": WRITES_HZ, "value_bytes": VALUE_BYTES}
    return build_result("heal-agreement", parameters=parameters, points=points)


def _run_series(method: str, plan: AgreementPlan, interrupted: Event, network_index: int) -> list[Heal]:
    """Go through all lengths before repeating one, so that a slow minute of the host spoils no median."""
    heals: list[Heal] = []
    rng = Random(f"{plan.seed} {method}")
    with running_cluster(_KvgossipWithFaults, interrupted, network_index) as (store, net):
        for seed in range(plan.seed, plan.seed + plan.runs):
            for planned_s in plan.partitions_s:
                wait_until_idle(store, f"before-{len(heals)}", plan.rest_s * rng.uniform(1, 2))
                heal = _REAL_METHODS[method](store, net, plan, planned_s, seed)
                heals.append(heal)
                outcome = format_time(heal.heal_s, plan.timeout_s)
                print(f"{method}, partition of {heal.partition_s:.2f} s: {outcome}", flush=True)
    return heals


def _behind_iptables(store: Store, net: Network, plan: AgreementPlan, planned_s: float, seed: int) -> Heal:
    rng = Random(seed)
    keys = [f"{seed}/{planned_s}/{number}" for number in range(_key_count(planned_s))]
    for start in range(0, len(keys), store.batch_keys):
        store.write(store.nodes[0], {key: _value(rng) for key in keys[start : start + store.batch_keys]})
    _wait_for_equal_roots(store, plan.timeout_s)

    net.partition([NODE_COUNT])
    cut_s = time.monotonic()
    sides = (store.nodes[:-1], store.nodes[-1:])
    for number, key in enumerate(rng.sample(keys, round(planned_s * WRITES_HZ))):
        store.sleep(cut_s + number / WRITES_HZ - time.monotonic())
        request(rng.choice(sides[number % 2]), "PUT", f"/v1/kv/{key}", _value(rng))
    store.sleep(cut_s + planned_s - time.monotonic())
    if _are_roots_equal(store):
        raise StoreError("the writes crossed the partition")

    healed_s = time.monotonic()
    net.heal()
    _wait_for_equal_roots(store, plan.timeout_s)
    return Heal(planned_s, partition_s=healed_s - cut_s, heal_s=time.monotonic() - healed_s)


def _behind_fault_rules(
    store: Store, _net: Network, _plan: AgreementPlan, planned_s: float, seed: int
) -> Heal:
    (heal,) = _run_benchmark(planned_s, seed, f"--url={','.join(node.url for node in store.nodes)}")
    return heal


_REAL_METHODS: dict[str, Callable[[Store, Network, AgreementPlan, float, int], Heal]] = {
    "iptables": _behind_iptables,
    "fault_rules": _behind_fault_rules,
}


def _run_benchmark(planned_s: float, seed: int, *flags: str) -> list[Heal]:
    command = [
        *(sys.executable, "-m", "kvgossip", "bench", "partition", "--output=json", *flags),
        *(f"--split={NODE_COUNT - 1},1", f"--duration={planned_s * 1_000:.0f}ms", f"--seed={seed}"),
        *(f"--keys={_key_count(planned_s)}", f"--write-rate={WRITES_HZ}"),
    ]
    done = subprocess.run(command, capture_output=True, text=True)
    if done.returncode:
        raise StoreError(f"`{' '.join(command[2:])}` failed: {done.stderr.strip()[-300:]}")
    runs = json.loads(done.stdout)["runs"]
    return [Heal(planned_s, partition_s=run["partition_s"], heal_s=run["converged_s"]) for run in runs]


def _key_count(planned_s: float) -> int:
    """Enough keys for every write to change another one."""
    return max(_KEYS_MIN, round(planned_s * WRITES_HZ))


def _value(rng: Random) -> str:
    return rng.randbytes(VALUE_BYTES // 2).hex()


def _wait_for_equal_roots(store: Store, timeout_s: float) -> None:
    deadline_s = time.monotonic() + timeout_s
    while not _are_roots_equal(store):
        if time.monotonic() > deadline_s:
            raise StoreError(f"the nodes did not converge within {timeout_s:g} s")
        store.sleep(POLL_S)


def _are_roots_equal(store: Store) -> bool:
    return len({json.loads(request(node, "GET", "/v1/status"))["root"] for node in store.nodes}) == 1
