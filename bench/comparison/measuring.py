"""Measures servers in alternating turns, and verifies that they have done what they acknowledged."""

import sys
import time
from collections.abc import Callable, Mapping, Sequence
from dataclasses import replace
from functools import partial
from itertools import islice
from pathlib import Path

from bench.comparison.clients import ResponseError
from bench.comparison.etcd_client import count_successful_calls
from bench.comparison.generator import LoadResult, generate
from bench.comparison.h2load import run_h2load
from bench.comparison.listing_loads import DiscoveryLoad
from bench.comparison.servers import ETCD, H2LOAD, Deployment, is_installed
from bench.comparison.watchers import Watchers, watching
from bench.comparison.workload import Get, Load, Put, initial_writes
from bench.harness.environment import Figures
from kvgossip.lab.partition.load import percentile

FILL_S_MAX = 30.0
FILL_TRIAL_S = 2.0
WARM_UP_READS_MAX = 60_000
READ_BACK_KEYS = 16
WATCHERS_PER_SERVICE = 10
IDLE_SHARE_MAX = 0.25
IDLE_TIMEOUT_S = 30.0

Measurement = Callable[[float], Figures]
"""Measures for the given number of seconds."""


def fill(deployment: Deployment, keys: int) -> bool:
    """Write every key, in batches. Return False if a short trial predicts more than ``FILL_S_MAX``."""
    batch_keys = deployment.batch_keys
    writes = initial_writes(keys, batch_keys=batch_keys)
    send = partial(generate, deployment.addresses, deployment.connect, writes, streams_max=1)
    trial = send(seconds=FILL_TRIAL_S)
    if trial.count * batch_keys < keys:
        if keys / (trial.count * batch_keys) * trial.seconds > FILL_S_MAX:
            return False
        send()
    wait_until_idle(deployment, window_s=0.3)
    if deployment.name == ETCD and deployment.restart is not None:
        # etcd 3.4.23 copies a buffer for every read. Batched writes enlarge that buffer until the next
        # restart, which makes reads more than twice as slow (fixed by etcd's pull request 12933).
        deployment.restart()
        wait_until_idle(deployment, window_s=0.3)
    return True


def fill_or_exit(server: Deployment, keys: int) -> None:
    if not fill(server, keys):
        raise SystemExit(f"{server.name} cannot be filled within {FILL_S_MAX:.0f} s; lower --keys")


def warm_caches(deployment: Deployment, keys: int) -> None:
    """Fill the read cache, which admits a key on its second miss, or else SQLite's page cache."""
    for address in deployment.addresses:
        reads = islice(Load("warm-up", keys, 1.0).requests(), min(6 * keys, WARM_UP_READS_MAX))
        generate([address], deployment.connect, reads)


def measurements(deployments: Sequence[Deployment], load: Load, *, h2load: bool) -> dict[str, Measurement]:
    """Return a measurement per server name. With ``h2load``, etcd is also measured by that tool."""
    by_server: dict[str, Measurement] = {}
    for deployment in deployments:
        by_server[deployment.name] = partial(measure, deployment, load)
        if h2load and deployment.name == ETCD and is_installed(H2LOAD):
            by_server[H2LOAD] = partial(measure, deployment, load, h2load=True)
    return by_server


def in_turns(
    load: Load,
    by_server: Mapping[str, Measurement],
    *,
    turns: int,
    seconds: float,
    warm_up_share: float = 0.5,
) -> list[Figures]:
    """Return the figures of each turn of ``take_turns``, named by ``name_figures``."""
    print(f"measuring {load.name}: {', '.join(by_server)}", file=sys.stderr)
    measured = take_turns(by_server, turns=turns, seconds=seconds, warm_up_share=warm_up_share)
    return [name_figures(load.name, turn) for turn in measured]


def take_turns(
    by_name: Mapping[str, Measurement], *, turns: int, seconds: float, warm_up_share: float = 0.5
) -> list[dict[str, Figures]]:
    """Make each measurement once per turn, in alternating order, after a shorter warm-up."""
    for measurement in by_name.values():
        measurement(seconds * warm_up_share)
    return [
        {name: by_name[name](seconds) for name in (reversed(list(by_name)) if turn % 2 else by_name)}
        for turn in range(turns)
    ]


def name_figures(load: str, by_server: Mapping[str, Figures]) -> Figures:
    """Combine the figures of one turn.

    A figure is called ``LOAD_FIGURE_SERVER``. ``LOAD_to_SERVER`` is kvgossip's rate divided by that server's,
    and ``LOAD_cpu_to_SERVER`` is the same for the CPU time per request.
    """
    run = {f"{load}_{key}_{name}": figure for name in by_server for key, figure in by_server[name].items()}
    others = dict(by_server)
    if (ours := others.pop("kvgossip", None)) is not None:
        for name, other in others.items():
            run[f"{load}_to_{name}"] = ours["per_s"] / other["per_s"]
            run[f"{load}_cpu_to_{name}"] = ours["cpu_us"] / other["cpu_us"]
    return run


def measure(deployment: Deployment, load: Load, seconds: float, *, h2load: bool = False) -> Figures:
    """Run ``load`` once. Raises ``RuntimeError`` if a request fails or one of the last writes is lost.

    The measurement lasts until all nodes and watchers have every write. ``catch_up_s`` is that last wait.

    The CPU time is per request. It includes all threads, and the work that is left after the last
    response, such as compaction. ``steal_share`` is the share of the time that the hypervisor withheld the
    cores. If it is more than a few percent, the rate says more about the host than about the server.
    """
    if not isinstance(load, DiscoveryLoad):
        return _measure(deployment, load, seconds, Watchers({}), h2load=h2load)
    prefixes = [listing.prefix for listing in load.listings()]
    with watching(deployment, prefixes * WATCHERS_PER_SERVICE) as watchers:
        figures = _measure(deployment, load, seconds, watchers, h2load=False)
    wait_until_idle(deployment, window_s=0.02)
    return figures


def check_stored(deployment: Deployment, writes: Sequence[Put]) -> None:
    """Read ``writes`` back from every node. Raises ``RuntimeError`` if one is missing."""
    try:
        for address in deployment.addresses:
            generate([address], deployment.connect, (Get(put.key, put.value) for put in writes), in_flight=1)
    except ResponseError as error:
        raise RuntimeError(f"{deployment.name} has lost a write") from error


def wait_until_idle(deployment: Deployment, *, window_s: float) -> None:
    """Let compactions and garbage collection finish, so that they do not slow down the next measurement."""
    deadline_s = time.monotonic() + IDLE_TIMEOUT_S
    while time.monotonic() < deadline_s:
        before_s = deployment.cpu_s()
        time.sleep(window_s)
        if deployment.cpu_s() - before_s < IDLE_SHARE_MAX * window_s:
            return
    print(f"{deployment.name} is still busy after {IDLE_TIMEOUT_S:.0f} s without requests", file=sys.stderr)


def _measure(
    deployment: Deployment, load: Load, seconds: float, watchers: Watchers, *, h2load: bool
) -> Figures:
    is_etcd, addresses = deployment.name == ETCD, deployment.addresses
    successes_before = count_successful_calls(addresses) if is_etcd else 0
    cpu_before_s, ticks_before = deployment.cpu_s(), _cpu_ticks()
    if h2load:
        outcome = run_h2load(addresses, load, seconds)
    else:
        outcome = generate(
            addresses,
            deployment.connect,
            load.requests(),
            seconds=seconds,
            in_flight=deployment.in_flight,
            watchers=watchers.connections,
        )
    responded_s = time.monotonic()
    if isinstance(load, DiscoveryLoad):
        watchers.wait_for(load.changes)
    if load.reads < 1 and deployment.wait_until_replicated is not None:
        deployment.wait_until_replicated()
    catch_up_s = time.monotonic() - responded_s
    outcome = replace(outcome, seconds=outcome.seconds + catch_up_s)
    ticks = [after - before for before, after in zip(ticks_before, _cpu_ticks(), strict=True)]
    load.check_responses()
    check_stored(deployment, outcome.last_writes[-READ_BACK_KEYS:])
    wait_until_idle(deployment, window_s=0.02)
    cpu_s = deployment.cpu_s() - cpu_before_s
    if is_etcd and (successes := count_successful_calls(addresses) - successes_before) < outcome.count:
        raise RuntimeError(f"etcd ended only {successes} of {outcome.count} calls with the status OK")
    figures = _client_figures(outcome) | {"cpu_us": 1e6 * cpu_s / outcome.count, "catch_up_s": catch_up_s}
    figures["steal_share"] = ticks[-1] / max(sum(ticks), 1)
    return figures


def _cpu_ticks() -> list[int]:
    """Return the ticks that all cores have spent in each state. The last item is the steal time."""
    return [int(ticks) for ticks in Path("/proc/stat").read_text().split()[1:9]]


def _client_figures(outcome: LoadResult) -> Figures:
    figures = {"per_s": outcome.count / outcome.seconds}
    if outcome.latencies_s:
        figures["p99_ms"] = 1e3 * percentile(outcome.latencies_s, 0.99)
    if outcome.generator_cpu_s is not None:
        figures["generator_share"] = outcome.generator_cpu_s / outcome.seconds
    return figures
