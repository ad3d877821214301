"""The flags and the output that ``python -m bench redis``, ``cluster`` and ``workloads`` share."""

import argparse
from collections.abc import Sequence

from bench.comparison.servers import versions
from bench.harness.environment import Figures, write_result
from bench.reporting.report import main as write_tables


def parse_options(
    name: str,
    arguments: list[str],
    *,
    runs: int,
    seconds: float,
    keys_min: int = 1,
    loads: Sequence[str] = (),
    connections: Sequence[int] = (),
) -> argparse.Namespace:
    """Parse the flags of the benchmark ``name``. The keyword arguments give its defaults and limits."""
    parser = argparse.ArgumentParser(prog=f"python -m bench {name}")
    parser.add_argument("--keys", type=int, default=10_000, help="default 10,000")
    parser.add_argument("--runs", type=int, default=runs, help=f"turns (default {runs})")
    parser.add_argument(
        "--seconds", type=float, default=seconds, help=f"of each measurement (default {seconds:g})"
    )
    if loads:
        parser.add_argument("--loads", nargs="+", choices=loads, default=loads, help="default: all")
    if connections:
        parser.add_argument(
            "--connections",
            nargs="+",
            type=int,
            choices=connections,
            default=connections,
            help="default: all",
        )
    parser.add_argument("--report", action="store_true", help="regenerate the tables of the docs")
    options = parser.parse_args(arguments)
    if options.keys < keys_min or options.runs < 1:
        parser.error(f"--keys must be at least {keys_min}, and --runs at least 1")
    return options


def save_runs(
    name: str, options: argparse.Namespace, runs: list[Figures], others: Sequence[str], **parameters: object
) -> None:
    """Save the runs with their parameters and the versions of the other servers."""
    recorded = {"keys": options.keys, **parameters, "seconds": options.seconds, "versions": versions(others)}
    write_result(name, recorded, runs)
    if options.report:
        write_tables([])
