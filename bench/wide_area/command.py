"""Replication between distant sites: real nodes with TLS, on slow and lossy emulated links.

Each row is measured once for each congestion control algorithm, and each measurement has its own result file.
Most rows mainly wait, so several of these commands can run at the same time. With ``bbr``, the nodes choose
the algorithm as they do in production; with ``cubic``, the routes force it. Either way, the benchmark checks
the sockets after each run. Needs root.
"""

import argparse
import os
import shutil
import signal
import sys
from dataclasses import asdict, replace
from pathlib import Path
from statistics import median

from bench.harness.environment import Figures, write_result
from bench.wide_area.cases import ALGORITHMS, ROWS, WanCase, result_name
from bench.wide_area.cluster import site_cluster
from bench.wide_area.scenarios import measure_runs
from bench.wide_area.sites import TUN


def main(arguments: list[str]) -> None:
    options = _parse(arguments)
    check_can_create_sites()
    signal.signal(signal.SIGTERM, signal.default_int_handler)  # stop the nodes, as after Ctrl-C
    try:
        for name in options.rows or ROWS:
            row = ROWS[name].shrunk() if options.quick else ROWS[name]
            row = replace(row, runs=options.runs or row.runs, timeout_s=options.timeout or row.timeout_s)
            for algorithm in [options.tcp] if options.tcp else ALGORITHMS:
                _measure(result_name(name, algorithm), row, algorithm, options)
    except KeyboardInterrupt:
        sys.exit(130)


def check_can_create_sites() -> None:
    if os.geteuid() != 0 or not (shutil.which("ip") and shutil.which("ss") and os.path.exists(TUN)):
        sys.exit(f"this benchmark creates network namespaces: it needs root, iproute2 (ip, ss) and {TUN}")


def _parse(arguments: list[str]) -> argparse.Namespace:
    parser = argparse.ArgumentParser(prog="python -m bench wan", description=__doc__)
    parser.add_argument("rows", nargs="*", metavar="ROW", help=f"default: all of {', '.join(ROWS)}")
    parser.add_argument("--tcp", choices=ALGORITHMS, help="the congestion control; default: each in turn")
    parser.add_argument("--runs", type=int, help="default: 5, or 6 windows")
    parser.add_argument("--timeout", type=float, metavar="SECONDS", help="of each run; default: by row")
    parser.add_argument("--quick", action="store_true", help="one run with little data; nothing is saved")
    parser.add_argument("--checkout", type=Path, metavar="DIR", help="run its nodes; nothing is saved")
    parser.add_argument("--logs", type=Path, metavar="DIR", help="keep the logs of the nodes there")
    options = parser.parse_args(arguments)
    for name in options.rows:
        if name not in ROWS:
            parser.error(f"there is no row {name!r}; choose from {', '.join(ROWS)}")
    if any(number is not None and not number > 0 for number in (options.runs, options.timeout)):
        parser.error("--runs and --timeout must be above 0")
    if options.checkout is not None and not (options.checkout / "kvgossip").is_dir():
        parser.error(f"{options.checkout} is not a checkout: it has no directory named kvgossip")
    return options


def _measure(name: str, row: WanCase, algorithm: str, options: argparse.Namespace) -> None:
    """Print each run, and save the result. After Ctrl-C, the runs that were completed are saved."""
    runs: list[Figures] = []
    interrupt = None
    try:
        with site_cluster(row, options.checkout, options.logs and options.logs / name) as cluster:
            if algorithm != "bbr":
                cluster.sites.force_congestion_control(algorithm)
            for figures in measure_runs(row, cluster, algorithm):
                runs.append(figures)
                print(f"{name}, run {len(runs)}: {_describe(figures)}", flush=True)
    except KeyboardInterrupt as error:
        interrupt = error
    if runs and (options.quick or options.checkout):
        print(f"{name}, median: {_describe({key: median(run[key] for run in runs) for key in runs[0]})}")
    elif runs:
        parameters = asdict(row) | {"runs": len(runs), "congestion_control": algorithm}
        del parameters["title"], parameters["figures"]
        write_result(name, parameters, runs)
    if interrupt is not None:
        raise interrupt


def _describe(figures: Figures) -> str:
    return ", ".join(f"{key} = {round(value, 2):.10g}" for key, value in figures.items())
