"""``simulation partition``: ``bench partition --simulate`` over cluster sizes, stored for the ``report``.

In the stored result, ``t_50 %``, ``t_99 %`` and ``t_last`` are the times from the heal until half, 99% and
all of the missing entries have arrived.
"""

import argparse
import os
import time
from bisect import bisect_right
from collections.abc import Mapping
from dataclasses import asdict
from math import ceil
from pathlib import Path
from textwrap import fill

from kvgossip.cli.flags.command_settings import tuning_settings
from kvgossip.cli.flags.configuration import _check_variable_names, _read_file, _resolve_tuning
from kvgossip.cli.flags.setting import CONFIG_VARIABLE
from kvgossip.cli.flags.tuning import checked_tuning, implied_defaults, tuning_overrides
from kvgossip.cli.lab.partition import Scenario, exit_code_of, run_partition
from kvgossip.cli.lab.reporting.report import text_width_of
from kvgossip.cli.lab.scenarios import convergence_timeout_s
from kvgossip.cli.lab.sim import dated_result, save_result
from kvgossip.cli.main import build_parser
from kvgossip.config import Tuning
from kvgossip.lab.partition.measurements import ExperimentPlan, RunMeasurements
from kvgossip.lab.partition.node_client import total_of
from kvgossip.lab.partition.result import BenchmarkResult
from kvgossip.lab.partition.simulated.target import SimulatedTarget
from kvgossip.lab.sim.experiments.result import ResultRow, Setting
from kvgossip.lab.sim.experiments.sweep import Measurement, make_row
from kvgossip.terminal.exit_code import CommandError, ExitCode
from kvgossip.terminal.output import terminal_width
from tests.simulation import COMMAND
from tests.simulation.experiments.plots import MECHANISM_COLORS, MISSING_DATA_CURVE, draw

CURVE_STEP_S = 0.02
REPORTED_TUNING = ("mechanism", "fanout", "own_fanout", "exchange_interval_ms")


def run(arguments: argparse.Namespace, run_count: int, differences_per_s: int) -> ExitCode:
    """``differences_per_s`` applies if neither ``--keys`` nor ``--differences`` is given."""
    plan = _plan(arguments, differences_per_s)
    if (arguments.node_fanout or 0) >= max(arguments.nodes):
        arguments.parser.error(f"--fanout {arguments.node_fanout} exceeds a node's peers; raise --nodes")
    tuning, defaults = (
        checked_tuning(configured_tuning(arguments, os.environ) | tuning_overrides(arguments)),
        asdict(Tuning()),
    )
    values = asdict(tuning)
    implied = implied_defaults(values)  # always named, so that the recorded command reproduces the run
    changed = {name: value for name, value in values.items() if value != defaults[name] or name in implied}
    scenarios = [
        Scenario(SimulatedTarget(count, None, 1, tuning), plan, {"nodes": str(count)})
        for count in arguments.nodes
    ]
    started_s = time.monotonic()
    try:
        results = run_partition(scenarios, run_count=run_count, output="table", plot=None)
    except CommandError as error:
        raise CommandError(str(error)) from None  # every experiment exits with 1 if it has no result
    if (exit_code := exit_code_of(results)) is not ExitCode.OK:
        return exit_code
    command = "".join(f"KVGOSSIP_TUNING_{name.upper()}={value} " for name, value in changed.items())
    command += f"{COMMAND} partition --nodes {','.join(map(str, arguments.nodes))} --keys {plan.key_count}"
    command += f" --differences {plan.difference_count} --duration {round(plan.partition_s * 1_000)}ms"
    reported = {name: defaults[name] for name in REPORTED_TUNING} | changed
    result = dated_result("partition", "partition", command, started_s, map(_row_of, results), reported)
    print(f"\n{fill(result.label, text_width_of(terminal_width()))}")
    save_result(result, arguments.out, draw)
    return ExitCode.OK


def configured_tuning(arguments: argparse.Namespace, environment: Mapping[str, str]) -> dict[str, object]:
    """Resolve the fields of ``Tuning`` as ``kvgossip serve`` does. Raises ``CommandError``."""
    product = argparse.Namespace(build=build_parser, path=("serve",), settings=())
    _check_variable_names(product, environment)
    file = arguments.config or environment.get(CONFIG_VARIABLE)
    file_values = _read_file(product, Path(file)) if file else {}
    flags = argparse.Namespace(**tuning_overrides(arguments))
    resolved = _resolve_tuning(tuning_settings(), flags, environment, file_values, file)
    return {setting.key: result.value for setting, result in resolved.items()}


def _plan(arguments: argparse.Namespace, differences_per_s: int) -> ExperimentPlan:
    keys, duration_s = arguments.key_count or 0, arguments.partition_s
    differences = arguments.difference_count or max(
        1, keys // 10 if keys else int(differences_per_s * duration_s)
    )
    if isinstance(differences, float):
        flag = f"--differences {differences * 100:g}%"
        if not keys:
            arguments.parser.error(f"{flag} is a share of the loaded keys; add --keys, or give a number")
        if not (differences := round(differences * keys)):
            arguments.parser.error(f"{flag} changes none of the {keys:,} keys; raise it")
    if 0 < keys < differences:
        arguments.parser.error(f"--differences {differences} exceeds the {keys:,} keys; raise --keys")
    keys = keys or differences
    return ExperimentPlan(keys, differences, duration_s, convergence_timeout_s(keys), times_replication=True)


def _row_of(result: BenchmarkResult) -> ResultRow:
    plan = result.plan
    setting: Setting = {
        "nodes": result.node_count,
        "keys": plan.key_count,
        "differences": plan.difference_count,
        "cut, s": int(plan.partition_s) if plan.partition_s == int(plan.partition_s) else plan.partition_s,
    }
    return make_row(setting, [_measurement_of(outcome) for outcome in result.outcomes])


def _measurement_of(outcome: RunMeasurements) -> Measurement:
    received, times_s = outcome.received, [sample.at_s for sample in outcome.samples]
    arrived = [total_of(sample.received, "entries") or 0 for sample in outcome.samples]
    missing = [1 - count / arrived[-1] for count in arrived]

    def ms_until(share: float) -> float:
        return 1_000 * next(at_s for at_s, left in zip(times_s, missing, strict=True) if left <= share)

    steps = range(ceil(outcome.converged_s / CURVE_STEP_S))
    curve = [*(missing[bisect_right(times_s, step * CURVE_STEP_S) - 1] for step in steps), 0.0]
    metrics = {
        "reconnect, ms": 1_000 * outcome.reconnect_s,
        "t_50 %, ms": ms_until(0.5),
        "t_99 %, ms": ms_until(0.01),
        "t_last, ms": 1_000 * outcome.converged_s,
        "all alive everywhere, ms": 1_000 * outcome.members_alive_s,
        **{f"entries by {name}": received[name, "entries"] for name in MECHANISM_COLORS},
        "superseded": total_of(received, "superseded") or 0,
        "duplicates": total_of(received, "duplicates") or 0,
        **{f"kB by {name}": received[name, "bytes"] / 1_000 for name in MECHANISM_COLORS},
        "kB sent a node until t_last": outcome.message_bytes / len(outcome.names) / 1_000,
    }
    rounded = {name: round(value, 3) for name, value in metrics.items()}
    return Measurement(rounded, {MISSING_DATA_CURVE: curve}, CURVE_STEP_S, wants_medians=True)
