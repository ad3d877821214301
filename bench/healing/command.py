"""Compares how kvgossip, etcd, Redis, Garage and CouchDB heal after the same iptables partitions.

With up to 100 changed keys, the stores mostly wait, so they run at the same time. With more, each store runs
alone. The result is saved after every step. Needs root, iproute2 and iptables.
"""

import argparse
import os
import shutil
import signal
import sys
from collections.abc import Sequence
from concurrent.futures import ThreadPoolExecutor
from dataclasses import asdict
from importlib.util import find_spec
from pathlib import Path
from threading import Event

from bench.harness.environment import Result, build_result, save_result
from bench.healing.convergence import POLL_S, POLL_SHARE, SAMPLE_KEYS
from bench.healing.store import REQUEST_ERRORS, Store
from bench.healing.stores import STORES
from bench.healing.trials import VALUE_BYTES, Plan, Series, partition_lengths, run_series
from bench.reporting.heal import draw_heal, median_time, render_heal
from kvgossip.cli.local_cluster import ClusterError

CONCURRENT_KEYS_MAX = 100


def main(arguments: list[str]) -> None:
    options = _parse_options(arguments)
    stores = _installed(options.stores)
    signal.signal(signal.SIGTERM, signal.default_int_handler)  # so that the namespaces are removed
    lengths = partition_lengths(options.partitions, options.shortest, options.longest, options.seed)
    measured: list[Series] = []
    result: Result = {}
    for keys in options.keys:
        plan = Plan(keys, lengths, options.timeout, options.seed)
        for group in [stores] if keys <= CONCURRENT_KEYS_MAX else [[store] for store in stores]:
            measured += run_together(group, plan)
            if measured:
                result = summarize(measured, plan)
                save_result(result, is_final=False)
    if result:
        print(f"\n{render_heal(result)}")
        save_result(result)
        if options.plot:
            draw_heal(result, options.plot)
    if len(measured) < len(stores) * len(options.keys):
        sys.exit("the result is incomplete, because a store failed")


def run_together(stores: Sequence[type[Store]], plan: Plan) -> list[Series]:
    """Run a series for each store, once all have started. A store that fails is reported and left out."""
    interrupted = Event()
    started = [Event() for _ in stores]

    def run(index: int) -> Series | None:
        def wait_for_all() -> None:
            started[index].set()
            for event in started:
                event.wait()

        try:
            return run_series(stores[index], plan, interrupted, network_index=index, on_started=wait_for_all)
        except (*REQUEST_ERRORS, ClusterError) as error:
            print(f"{stores[index].title} failed with {plan.keys:,} keys: {error}", file=sys.stderr)
            return None
        finally:
            started[index].set()

    # Signals reach only the main thread, so they cannot interrupt the removal of a cluster.
    with ThreadPoolExecutor(len(stores)) as threads:
        try:
            return [series for series in threads.map(run, range(len(stores))) if series]
        finally:
            interrupted.set()


def summarize(measured: Sequence[Series], plan: Plan) -> Result:
    """Return the result, with a point for each series. A time of None is a timeout."""
    parameters = {
        "partitions_s": list(plan.partitions_s),
        "seed": plan.seed,
        "timeout_s": plan.timeout_s,
        "value_bytes": VALUE_BYTES,
        "poll_s": POLL_S,
        "poll_share": POLL_SHARE,
        "sample_keys": SAMPLE_KEYS,
        "concurrent_keys_max": CONCURRENT_KEYS_MAX,
        "versions": {series.store.title: series.version for series in measured},
        "settings": {series.store.title: series.store.settings for series in measured},
    }
    points = [
        {
            "parameters": {"store": series.store.title, "keys": series.keys},
            "runs": len(series.trials),
            "median": {
                "heal_s": median_time([trial.heal_s for trial in series.trials]),
                "verified_s": median_time([trial.verified_s for trial in series.trials]),
            },
            "trials": [asdict(trial) for trial in series.trials],
        }
        for series in measured
    ]
    return build_result("heal", parameters=parameters, points=points)


def _parse_options(arguments: list[str]) -> argparse.Namespace:
    parser = argparse.ArgumentParser(prog="python -m bench heal", description=__doc__)
    add = parser.add_argument
    add("--stores", nargs="+", choices=STORES, default=list(STORES), help="default: all that are installed")
    add("--keys", nargs="+", type=int, default=[100, 20_000], help="changed keys (default 100 20000)")
    add("--partitions", type=int, default=5, help="for each store and number of keys (default 5)")
    add("--shortest", type=float, default=8.0, metavar="SECONDS", help="of a partition (default 8)")
    add("--longest", type=float, default=20.0, metavar="SECONDS", help="of a partition (default 20)")
    add("--timeout", type=float, default=60.0, metavar="SECONDS", help="of a heal (default 60)")
    add("--seed", type=int, default=1, help="of the lengths and the values (default 1)")
    add("--plot", type=Path, metavar="FILE", help="also draw the result, as PNG, SVG or PDF")
    options = parser.parse_args(arguments)
    options.keys = list(dict.fromkeys(options.keys))
    if min(options.keys) < 2 or options.partitions < 1:
        parser.error("--keys must be at least 2, and --partitions at least 1")
    if not (0 < options.shortest <= options.longest and options.timeout > 0):
        parser.error("--shortest and --timeout must be positive, and --longest at least --shortest")
    if options.plot and not (
        options.plot.parent.is_dir() and options.plot.suffix in (".png", ".svg", ".pdf")
    ):
        parser.error("--plot must be a .png, .svg or .pdf file in a directory that exists")
    if options.plot and find_spec("matplotlib") is None:
        parser.error("--plot needs matplotlib, from the extra `plots`")
    if os.geteuid() != 0 or not (shutil.which("ip") and shutil.which("iptables")):
        parser.error("network namespaces need root, iproute2 and iptables")
    return options


def _installed(names: Sequence[str]) -> list[type[Store]]:
    stores = [store for name, store in STORES.items() if name in names]
    for store in stores:
        if not store.is_installed():
            reason = f"{store.program} is not in PATH; {store.installation}"
            print(f"{store.title} is left out, because {reason}", file=sys.stderr)
    return [store for store in stores if store.is_installed()] or sys.exit("there is no store to measure")
