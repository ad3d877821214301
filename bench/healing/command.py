"""Compares how kvgossip, etcd, Redis, Garage and CouchDB heal after the same iptables partitions.

It has three parts, each with its own result file. `short` and `long` compare the stores after partitions of
up to 2 s and of 8 to 20 s. `agreement` compares kvgossip's fault rules and simulator with iptables.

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
from bench.healing.agreement import PARTITIONS_S, AgreementPlan, measure_agreement, summarize_agreement
from bench.healing.convergence import POLL_S, POLL_SHARE, SAMPLE_KEYS
from bench.healing.store import REQUEST_ERRORS, Store
from bench.healing.stores import STORES
from bench.healing.trials import VALUE_BYTES, Plan, Series, partition_lengths, run_series
from bench.reporting.heal import draw_heal, median_time, render_agreement, render_heal, render_short_heals
from kvgossip.lab.local_cluster import ClusterError

CONCURRENT_KEYS_MAX = 100
SHORT_PARTITIONS_S = (0.5, 1.0, 2.0)


def main(arguments: list[str]) -> None:
    options = _parse_options(arguments)
    signal.signal(signal.SIGTERM, signal.default_int_handler)  # so that the namespaces are removed
    if failed := [part for part in options.parts if not _PARTS[part](options)]:
        sys.exit(f"the result of {' and '.join(failed)} is incomplete, because a store failed")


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


def summarize(measured: Sequence[Series], plan: Plan, name: str = "heal") -> Result:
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
    return build_result(name, parameters=parameters, points=points)


def _compare_short(options: argparse.Namespace) -> bool:
    stores = _installed(options.stores)
    plan = Plan(CONCURRENT_KEYS_MAX, SHORT_PARTITIONS_S * options.partitions, options.timeout, options.seed)
    if measured := run_together(stores, plan):
        result = summarize(measured, plan, "heal-short")
        print(f"\n{render_short_heals(result)}")
        save_result(result, is_final=options.parts[-1] == "short")
    return len(measured) == len(stores)


def _compare_long(options: argparse.Namespace) -> bool:
    stores = _installed(options.stores)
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
        save_result(result, is_final=options.parts[-1] == "long")
        if options.plot:
            draw_heal(result, options.plot)
    return len(measured) == len(stores) * len(options.keys)


def _compare_methods(options: argparse.Namespace) -> bool:
    plan = AgreementPlan(PARTITIONS_S, options.partitions, options.timeout, options.seed)
    try:
        result = summarize_agreement(measure_agreement(plan), plan)
    except (*REQUEST_ERRORS, ClusterError) as error:
        print(f"kvgossip failed: {error}", file=sys.stderr)
        return False
    print(f"\n{render_agreement(result)}")
    save_result(result, is_final=options.parts[-1] == "agreement")
    return True


_PARTS = {"short": _compare_short, "long": _compare_long, "agreement": _compare_methods}
"""Each prints and saves its result, and returns whether that is complete."""


def _parse_options(arguments: list[str]) -> argparse.Namespace:
    parser = argparse.ArgumentParser(prog="python -m bench heal", description=__doc__)
    add = parser.add_argument
    add("parts", nargs="*", metavar="PART", help=f"default: all of {', '.join(_PARTS)}")
    add("--stores", nargs="+", choices=STORES, default=list(STORES), help="default: all that are installed")
    add("--keys", nargs="+", type=int, default=[100, 20_000], help="changed in `long` (default 100 20000)")
    add("--partitions", type=int, default=5, help="for each median (default 5)")
    add("--shortest", type=float, default=8.0, metavar="SECONDS", help="of a long partition (default 8)")
    add("--longest", type=float, default=20.0, metavar="SECONDS", help="of a long partition (default 20)")
    add("--timeout", type=float, default=60.0, metavar="SECONDS", help="of a heal (default 60)")
    add("--seed", type=int, default=1, help="of the lengths and the values (default 1)")
    add("--plot", type=Path, metavar="FILE", help="also draw `long`, as PNG, SVG or PDF")
    options = parser.parse_args(arguments)
    if unknown := [part for part in options.parts if part not in _PARTS]:
        parser.error(f"there is no part {unknown[0]!r}; choose from {', '.join(_PARTS)}")
    if not options.parts:
        options.parts = [part for part in _PARTS if part != "agreement" or "kvgossip" in options.stores]
    if options.plot and "long" not in options.parts:
        parser.error("--plot needs the part `long`")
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
