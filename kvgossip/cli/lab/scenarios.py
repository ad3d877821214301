"""Turns the flags of ``kvgossip bench partition`` into scenarios.

Every scenario is checked before the first node starts. A flag that would have no effect is an error, because
its result would suggest that the parameter does not matter.
"""

import os
import sys
from argparse import Namespace
from collections.abc import Mapping, Sequence
from dataclasses import replace
from itertools import combinations, product
from math import prod
from typing import Any

from kvgossip.cli.flags.command_settings import tuning_settings
from kvgossip.cli.flags.configuration import clean_environment
from kvgossip.cli.flags.setting import parse_text
from kvgossip.cli.flags.tuning import checked_tuning, tuning_overrides
from kvgossip.cli.lab.partition import Scenario
from kvgossip.config import Mechanism, Tuning
from kvgossip.lab.partition.existing_cluster import UrlTarget
from kvgossip.lab.partition.link import LinkShape
from kvgossip.lab.partition.local_nodes import LocalTarget
from kvgossip.lab.partition.measurements import ExperimentPlan
from kvgossip.lab.partition.metrics import (
    SAMPLES_MIN,
)
from kvgossip.lab.partition.sides import Split, format_sizes
from kvgossip.lab.partition.simulated.target import SimulatedTarget
from kvgossip.lab.partition.workload import WRITES_PER_DIFFERENCE
from kvgossip.terminal.exit_code import usage_error

CONVERGENCE_TIMEOUT_S = 300.0
BYTES_PER_KEY_MAX = 1_000
"""A generous estimate of the traffic for one key, from which the time limit on a slow link follows."""
KEYS_PER_S_MIN = 1_000
SIMULATED_ROWS_MAX = 4_000_000
"""The keys of all simulated nodes together, because one process holds them in memory."""
SOLE_INTERVAL_MS_MAX = 60_000
"""The longest interval at which anti-entropy alone reaches every node within the time limit."""
SCENARIOS_MAX = 1_000
_LOCAL_FLAGS = {
    "--nodes": "node_count",
    "--rtt": "rtt_ms",
    "--bandwidth": "link_bytes_per_s",
    "--loss": "link_loss",
    "--mechanism": "node_mechanism",
    "--fanout": "node_fanout",
    "--anti-entropy-interval": "node_exchange_interval_ms",
    "--zones": "zone_count",
    "--profile": "node_profile",
}


def scenarios_of(
    arguments: Namespace, defaults: Mapping[str, object], *, always_times_p99: bool = False
) -> list[Scenario]:
    """Return a scenario for each combination of the varied values. Raises ``CommandError``.

    ``defaults`` stand in for flags that are neither given nor varied. With ``always_times_p99``, a run times
    enough ordinary writes for that percentile, however few keys it has.
    """
    variations = arguments.varied or []
    if (count := prod(len(variation.values) for variation in variations)) > SCENARIOS_MAX:
        raise usage_error(f"--vary gives {count:,} combinations, and the limit is {SCENARIOS_MAX:,}")
    for variation in variations:
        if sum(other.name == variation.name for other in variations) > 1:
            raise usage_error(f"--vary {variation.name} is given twice; list all of its values in one")
        if getattr(arguments, variation.dest) is not None:
            raise usage_error(f"--{variation.name} contradicts --vary {variation.name}; omit one of them")
    if arguments.is_simulated and arguments.explicit_url is not None:
        raise usage_error("--simulate creates its own nodes; omit --url or --simulate")
    if arguments.is_simulated and arguments.reports_conflicts:
        raise usage_error(
            "--conflicts reads the history over HTTP, which simulated nodes lack; omit one flag"
        )
    scenarios = []
    for texts in product(*(variation.values for variation in variations)):
        chosen = list(zip(variations, texts, strict=True))
        flags = Namespace(**vars(arguments) | {each.dest: each.values[text] for each, text in chosen})
        if flags.explicit_url is not None:
            _check_nothing_is_local(flags)
        split = _split(flags)
        flags.node_count = sum(split.sizes) or flags.node_count
        vars(flags).update({dest: value for dest, value in defaults.items() if getattr(flags, dest) is None})
        target = (
            _local_target(flags, split)
            if flags.explicit_url is None
            else UrlTarget(flags.explicit_url, split)
        )
        plan = replace(_plan(flags), timed_writes_min=SAMPLES_MIN["p99" if always_times_p99 else "p50"])
        scenarios.append(Scenario(target, plan, {each.name: text for each, text in chosen}))
    if len({sum(each.target.split.sizes) for each in scenarios if isinstance(each.target, UrlTarget)}) > 1:
        raise usage_error("--vary split: with --url, every split must add up to the size of the cluster")
    _check_all_take_effect(scenarios)
    return list(map(_simulated, scenarios)) if arguments.is_simulated else scenarios


def convergence_timeout_s(key_count: int) -> float:
    return CONVERGENCE_TIMEOUT_S + key_count / KEYS_PER_S_MIN


def _check_nothing_is_local(flags: Namespace) -> None:
    given = [flag for flag, dest in _LOCAL_FLAGS.items() if getattr(flags, dest) is not None]
    if given and (given != ["--loss"] or flags.link_loss):
        varied = {f"--{variation.name}": f"--vary {variation.name}" for variation in flags.varied or ()}
        typed = ", ".join(varied.get(flag, flag) for flag in given)
        raise usage_error(
            f"with --url, omit {typed}: the options for nodes and links apply only to local nodes"
        )


def _split(flags: Namespace) -> Split:
    sizes = flags.side_sizes or ()
    if sizes and flags.node_count not in (None, sum(sizes)):
        raise usage_error(
            f"the split {format_sizes(sizes)} needs {sum(sizes)} nodes, not {flags.node_count}; omit the"
            " number of nodes, which follows from the split"
        )
    if flags.is_one_way and flags.reports_conflicts:
        raise usage_error(
            "--conflicts must know which writes are concurrent, but some cross a one-way partition; omit"
            " --conflicts or --one-way"
        )
    return Split(sizes, bool(flags.is_one_way))


def _plan(flags: Namespace) -> ExperimentPlan:
    difference_count = _difference_count(flags)
    timeout_s = convergence_timeout_s(flags.key_count)
    if flags.link_bytes_per_s is not None:
        timeout_s += difference_count * BYTES_PER_KEY_MAX / flags.link_bytes_per_s
    return ExperimentPlan(
        flags.key_count,
        difference_count,
        flags.partition_s,
        timeout_s,
        reports_conflicts=flags.reports_conflicts,
        times_replication=True,
        write_rate_hz=flags.write_rate_hz,
        partition_count=flags.partition_count or 1,
        pause_s=flags.pause_s,
    )


def _difference_count(flags: Namespace) -> int:
    count: int | float | None = flags.difference_count
    if flags.write_rate_hz is not None:
        if count is not None:
            raise usage_error("--write-rate and --duration determine the differences; omit --differences")
        count = round(flags.write_rate_hz * flags.partition_s / WRITES_PER_DIFFERENCE)
        cause = f"--write-rate {flags.write_rate_hz} for {flags.partition_s:g} s"
    elif isinstance(count, float):
        count, cause = round(count * flags.key_count), f"--differences {count * 100:g}%"
    else:
        count = count or max(1, flags.key_count // 10)
        cause = f"--differences {count}"
    if count < 1:
        raise usage_error(f"{cause} changes none of the {flags.key_count:,} keys; raise it")
    if count > flags.key_count:
        changes = f" changes {count:,} keys, which" if flags.write_rate_hz else ""
        raise usage_error(f"{cause}{changes} exceeds the {flags.key_count:,} keys; raise --keys")
    return int(count)


def _local_target(flags: Namespace, split: Split) -> LocalTarget:
    shape = None
    if flags.link_loss and not flags.rtt_ms:
        raise usage_error("--loss needs --rtt, because a lost segment is resent one round trip later")
    if flags.rtt_ms is not None or flags.link_bytes_per_s is not None:
        if sys.platform != "linux" and not flags.is_simulated:
            raise usage_error(
                "--rtt, --bandwidth and --loss work only on Linux; use a Linux container or --simulate,"
                " or omit them"
            )
        shape = LinkShape((flags.rtt_ms or 0) / 1_000, flags.link_bytes_per_s, flags.link_loss or 0.0)
    overrides, profile = tuning_overrides(flags), flags.node_profile or "lan"
    _tuning_of(overrides, profile)
    side_count = len(split.sides(flags.node_count).groups)
    zone_count = flags.zone_count or (side_count if shape else 1)
    if zone_count not in (1, side_count):
        raise usage_error(
            f"--zones {zone_count} does not fit {side_count} sides; use 1 or {side_count}, or change --split"
        )
    return LocalTarget(flags.node_count, shape, flags.timeout, zone_count, overrides, split, profile)


def _simulated(scenario: Scenario) -> Scenario:
    local = scenario.target
    assert isinstance(local, LocalTarget)
    if scenario.plan.key_count > (keys_max := SIMULATED_ROWS_MAX // local.node_count):
        raise usage_error(
            f"{local.node_count} simulated nodes can hold at most {keys_max:,} keys in memory; lower --keys"
        )
    tuning = _tuning_of(local.tuning, local.profile)
    target = SimulatedTarget(
        local.node_count, local.shape, local.zone_count, tuning, split=local.split, profile=local.profile
    )
    return replace(scenario, target=target)


def _tuning_of(overrides: Mapping[str, object], profile: str) -> Tuning:
    """Return the checked tuning that follows from the profile, the inherited variables and the overrides."""
    environment = clean_environment(os.environ)
    values: dict[str, Any] = {
        setting.key: parse_text(setting, text, setting.variable)
        if (text := str(overrides.get(setting.key, environment.get(setting.variable, ""))))
        else setting.default
        for setting in tuning_settings(profile)
    }
    tuning = checked_tuning(values)
    if tuning.mechanism is Mechanism.ANTI_ENTROPY and tuning.exchange_interval_ms > SOLE_INTERVAL_MS_MAX:
        raise usage_error(
            "anti-entropy alone needs an --anti-entropy-interval of at most 1m to finish in time"
        )
    return tuning


def _check_all_take_effect(scenarios: Sequence[Scenario]) -> None:
    targets = [scenario.target for scenario in scenarios if isinstance(scenario.target, LocalTarget)]
    fanouts = [fanout for target in targets if isinstance(fanout := target.tuning.get("fanout"), int)]
    if fanouts:
        peer_count = (
            max(max(each.sides.sizes) if each.zone_count > 1 else each.node_count for each in targets) - 1
        )
        if max(fanouts) > peer_count:
            has_zones = all(target.zone_count > 1 for target in targets)
            remedy = "lower it, raise --nodes, or use --zones 1" if has_zones else "lower it or raise --nodes"
            raise usage_error(
                f"--fanout {max(fanouts)} exceeds the number of peers that a node has in its zone, which is"
                f" {peer_count}; {remedy}"
            )
    for one, other in combinations(scenarios, 2):
        if (one.target, one.plan) == (other.target, other.plan):
            name = next(name for name, value in one.varied.items() if value != other.varied[name])
            values = f"{one.varied[name]} and {other.varied[name]}"
            raise usage_error(f"--vary {name}: {values} give the same scenario; omit one of them")
