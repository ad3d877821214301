"""``kvgossip bench partition``: measure how fast a cluster converges after a network partition."""

import argparse
import re
from collections.abc import Callable
from pathlib import Path
from typing import NamedTuple

from kvgossip.cli.flags.arguments import (
    Commands,
    add_access,
    add_output,
    count_or_share,
    milliseconds,
    positive_count,
    timeout_s,
)
from kvgossip.cli.flags.bandwidth import bytes_per_s
from kvgossip.cli.flags.tuning import add_tuning_flags
from kvgossip.terminal.exit_code import ExitCode
lazy from kvgossip.cli.lab.scenarios import scenarios_of
lazy from kvgossip.lab.partition.metrics import METRICS

NODES, NODES_MAX = 5, 32
KEYS, KEYS_MAX = 20_000, 10_000_000
SIMULATED_NODES_MAX, SIMULATED_KEYS = 256, 500
DIFFERENCES_MAX = 1_000_000
SWEEP_RUNS, RUNS_MAX = 5, 100
"""With fewer than five runs, bimodal noise often looks like an effect."""
SIMULATED_SWEEP_RUNS = 10
"""Only up to ``NODES_MAX`` nodes, because a larger run takes up to minutes."""
PARTITION_S, PARTITION_S_MAX = 10.0, 3_600
REPEATED_PARTITION_S = 2.0
"""Heals that are much further apart rarely affect each other."""
PARTITIONS_MAX = 100
PAUSE_S = 5.0
"""Long enough for the nodes to become idle, and short enough for them to remember the previous heal."""
WRITE_RATE_MAX = 1_000
RTT_MS_MAX = 1_000
LOSS_PERCENT_MAX = 10
BYTES_PER_S_MIN = 8_000
VALUES_MAX = 10
PROFILES = ("lan", "wan")

_VARIABLE = (
    *("nodes", "keys", "differences", "duration", "write-rate", "rtt", "loss", "bandwidth"),
    *("fanout", "mechanism", "anti-entropy-interval", "zones", "split", "one-way", "partitions", "pause"),
    "profile",
)
_EXAMPLES = """examples:
  kvgossip bench partition
  kvgossip bench partition --conflicts
  kvgossip bench partition --partitions 10 --plot heals.png
  kvgossip bench partition --split 1,4 --one-way
  kvgossip bench partition --simulate --vary split=1+5,3+3,2+2+2 -o csv
  kvgossip bench partition --rtt 150ms --bandwidth 10Mbit --plot heal.png
  kvgossip bench partition --mechanism anti-entropy --anti-entropy-interval 1s
  kvgossip bench partition --keys 2000 --duration 3s --vary nodes=3,6,9 --plot nodes.png
  kvgossip bench partition --simulate --vary nodes=4,8,16 --vary fanout=1,3 --plot nodes.pdf -o markdown
  kvgossip bench partition --url n1:7700 --runs 5 -o json"""


class Variation(NamedTuple):
    """One ``--vary``. ``values`` maps each value as it was written to the parsed one."""

    name: str
    dest: str
    values: dict[str, object]


def add_command(commands: Commands) -> None:
    bench = commands.add_parser(
        "bench", help="measure how fast a cluster converges after a network partition", epilog=_EXAMPLES
    )
    benchmarks = bench.add_subparsers(title="benchmarks", metavar="BENCHMARK", required=True)
    parser = benchmarks.add_parser(
        "partition",
        help="measure how fast a cluster converges after a network partition",
        description="Starts local nodes, loads them with JSON values of about 250 bytes, partitions them,"
        " writes to each side, heals the partition, and verifies every key on every node. It reports the"
        " time to converge, what each mechanism delivered, the replication latency of ordinary writes, and"
        " the latency and errors that clients saw. The exit code is 1 if a key is wrong.\n\nWith --url, it"
        " partitions your own cluster instead, which affects all of its clients."
        " It writes only under kvgossip-bench/, and it heals the partition and deletes its keys"
        " even after Ctrl-C.",
        epilog=_EXAMPLES,
    )
    _add_size_options(parser)
    parser.add_argument(
        "--simulate",
        dest="is_simulated",
        action="store_true",
        help=f"run the same workload on up to {SIMULATED_NODES_MAX} simulated nodes, deterministically and on"
        " all cores. Computation takes no simulated time, and there is no HTTP, so client latencies are not"
        " reported and the connection options do not apply",
    )
    parser.add_argument(
        "--conflicts",
        dest="reports_conflicts",
        action="store_true",
        help="switch history on for the benchmark's keys, and report which writes lost to a concurrent one."
        " The times then include the history records",
    )
    parser.add_argument(
        "--seed",
        dest="first_seed",
        metavar="N",
        type=_seed,
        default=1,
        help="the seed of the first run; later runs count up from it. It determines the workload, and all of"
        " a simulation (default: 1)",
    )
    add_output(parser, "table", "csv", "markdown")
    parser.add_argument(
        "--plot",
        dest="plot_file",
        metavar="FILE",
        type=Path,
        help="also save a plot as a .png, .svg or .pdf file, and the JSON of a sweep beside it; needs"
        " kvgossip[plots]",
    )
    parser.add_argument(
        "--metrics",
        dest="metric_names",
        metavar="NAME,...",
        type=_metric_names,
        help="the JSON fields that a sweep's plot and -o markdown show, such as replication_p50_ms (default:"
        " the time to converge and the traffic)",
    )
    _add_partition_options(parser)
    _add_replication_options(parser)
    _add_link_options(parser)
    connection = parser.add_argument_group("connection")
    connection.add_argument(
        "--url",
        dest="explicit_url",
        metavar="URL,...",
        help="measure this cluster instead of local nodes. One URL is enough if the other members can be"
        " reached from here. Each must run with --allow-faults. Without --split, the zone of the first node"
        " is separated from the rest or, without zones, the first half. KVGOSSIP_URL is ignored",
    )
    add_access(connection)
    actions = {
        name: next(action for action in parser._actions if f"--{name}" in action.option_strings)
        for name in _VARIABLE
    }
    parser.add_argument(
        "--vary",
        dest="varied",
        metavar="NAME=A,B,...",
        action="append",
        type=lambda text: _variation(text, actions),
        help="compare several values of a flag, such as nodes=3,6,9. Repeat it to try every combination."
        f" NAME is one of {', '.join(_VARIABLE)}",
    )
    parser.set_defaults(run=run)


def run(arguments: argparse.Namespace) -> ExitCode:
    from kvgossip.cli.lab.partition import exit_code_of, run_partition

    varied = {each.name: list(each.values.values()) for each in arguments.varied or ()}
    node_counts = varied.get("nodes", [arguments.node_count or NODES])
    if arguments.explicit_url is None:
        node_counts += map(sum, varied.get("split", [arguments.side_sizes or ()]))
    if max(node_counts) > NODES_MAX and not arguments.is_simulated:
        arguments.parser.error(
            f"{max(node_counts)} nodes are too many for one host, where the limit is {NODES_MAX}; add"
            f" --simulate, which runs up to {SIMULATED_NODES_MAX}"
        )
    if arguments.metric_names and not (arguments.output == "markdown" or (varied and arguments.plot_file)):
        arguments.parser.error("--metrics needs -o markdown, or --vary with --plot")
    key_count = SIMULATED_KEYS if arguments.is_simulated else KEYS
    defaults = {"node_count": NODES, "key_count": key_count, "partition_s": PARTITION_S, "pause_s": PAUSE_S}
    if max(varied.get("partitions", [arguments.partition_count or 1])) > 1:
        defaults["partition_s"] = REPEATED_PARTITION_S
    elif arguments.pause_s is not None or "pause" in varied:
        arguments.parser.error("--pause is the time between partitions, so it needs --partitions 2 or more")
    is_large = max(node_counts) > NODES_MAX
    scenarios = scenarios_of(arguments, defaults, always_times_p99=arguments.is_simulated and not is_large)
    if (count := max(scenario.plan.difference_count for scenario in scenarios)) > DIFFERENCES_MAX:
        arguments.parser.error(
            f"{count:,} keys would differ, and the limit is {DIFFERENCES_MAX:,}; lower --differences or"
            " --write-rate"
        )
    sweep_runs = SIMULATED_SWEEP_RUNS if arguments.is_simulated and not is_large else SWEEP_RUNS
    run_count = arguments.run_count or (sweep_runs if arguments.varied else 1)
    return exit_code_of(
        run_partition(
            scenarios,
            run_count=run_count,
            output=arguments.output,
            plot=arguments.plot_file,
            first_seed=arguments.first_seed,
            metric_names=arguments.metric_names or (),
        )
    )


def _add_size_options(parser: argparse.ArgumentParser) -> None:
    for flag, dest, parse, text in (
        (
            "--nodes",
            "node_count",
            _count_between(2, SIMULATED_NODES_MAX),
            f"the number of nodes, at most {NODES_MAX} without --simulate (default: {NODES})",
        ),
        (
            *("--keys", "key_count", _count_between(1, KEYS_MAX)),
            f"the number of keys to load (default: {KEYS}, or {SIMULATED_KEYS} with --simulate)",
        ),
        (
            *("--differences", "difference_count", count_or_share),
            "the number of keys to change during the partition, or their share, such as 1%% (default: 10%%)",
        ),
        (
            *("--write-rate", "write_rate_hz", _count_between(1, WRITE_RATE_MAX)),
            "the writes per second during the partition, instead of --differences, so that a longer"
            " partition diverges more",
        ),
        (
            *("--runs", "run_count", _count_between(1, RUNS_MAX)),
            f"repeat the benchmark, and report medians (default: 1; with --vary {SWEEP_RUNS}, or"
            f" {SIMULATED_SWEEP_RUNS} for up to {NODES_MAX} simulated nodes)",
        ),
    ):
        parser.add_argument(flag, dest=dest, metavar="N", type=parse, help=text)


def _add_partition_options(parser: argparse.ArgumentParser) -> None:
    group = parser.add_argument_group("the partition")
    group.add_argument(
        "--split",
        dest="side_sizes",
        metavar="N,N,...",
        type=_side_sizes,
        help="the number of nodes on each side, such as 1,4 or 2,2,2 (default: two halves). In --vary, write"
        " split=1+4,2+3. With --url, the listed nodes come first, and then the others by name",
    )
    group.add_argument(
        "--one-way",
        dest="is_one_way",
        action="store_true",
        default=None,
        help="drop only the messages from each side to later ones, so that the first can receive but not"
        " send. In --vary, write one-way=no,yes",
    )
    group.add_argument(
        "--duration",
        dest="partition_s",
        metavar="DURATION",
        type=_partition_s,
        help="how long the partition lasts, or longer if the writes need it (default: 10s, or 2s with"
        " several --partitions)",
    )
    group.add_argument(
        "--partitions",
        dest="partition_count",
        metavar="N",
        type=_count_between(1, PARTITIONS_MAX),
        help="partition the same cluster N times in each run, and verify every key after each heal."
        " It reports each heal, the median and the longest (default: 1)",
    )
    group.add_argument(
        "--pause",
        dest="pause_s",
        metavar="DURATION",
        type=_partition_s,
        help="the minimum time from convergence to the next partition; up to a fifth is added at random"
        f" (default: {PAUSE_S:g}s)",
    )


def _add_replication_options(parser: argparse.ArgumentParser) -> None:
    group = parser.add_argument_group("replication (local or simulated nodes)")
    add_tuning_flags(group)
    group.add_argument(
        "--profile",
        dest="node_profile",
        type=_profile,
        choices=PROFILES,
        help="the nodes' preset of intervals and timeouts, as in kvgossip serve (default: lan)",
    )
    group.add_argument(
        "--zones",
        dest="zone_count",
        metavar="N",
        type=_count_between(1, SIMULATED_NODES_MAX),
        help="1, or the number of sides to make each a zone (default: 1, unless there is an emulated link)",
    )


def _add_link_options(parser: argparse.ArgumentParser) -> None:
    link = parser.add_argument_group(
        "emulated link between the sides (local nodes on Linux, or simulated ones)"
    )
    link.add_argument(
        "--rtt", dest="rtt_ms", metavar="DURATION", type=_rtt_ms, help="the round-trip time, such as 150ms"
    )
    link.add_argument(
        "--bandwidth",
        dest="link_bytes_per_s",
        metavar="RATE",
        type=_link_bytes_per_s,
        help="the bandwidth in each direction, such as 10Mbit, shared by all connections",
    )
    link.add_argument(
        "--loss",
        dest="link_loss",
        metavar="PERCENT",
        type=_loss,
        help="the share of TCP segments lost in each direction, such as 1%%; needs --rtt. Each is resent one"
        " round trip later. Unlike real TCP, the sender neither slows down nor waits for a timeout",
    )


def _variation(text: str, actions: dict[str, argparse.Action]) -> Variation:
    name, _, listed = text.partition("=")
    name = name.replace("_", "-").replace("fan-out", "fanout").replace("round-trip", "rtt")
    if name not in actions:
        raise argparse.ArgumentTypeError(f"{name!r} cannot be varied; choose from {', '.join(actions)}")
    parse, texts = actions[name].type or _yes_or_no, [part.strip() for part in listed.split(",")]
    assert callable(parse)
    if not 2 <= len(texts) <= VALUES_MAX:
        raise argparse.ArgumentTypeError(f"{text!r} must list 2 to {VALUES_MAX} values, as in {name}=A,B")
    try:
        values = {part: parse(part) for part in texts}
    except argparse.ArgumentTypeError as error:
        raise argparse.ArgumentTypeError(f"{name}: {error}") from None
    if len(values) < len(texts):
        raise argparse.ArgumentTypeError(f"{text!r} repeats a value; use --runs for repetitions")
    return Variation(name, actions[name].dest, values)


def _count_between(minimum: int, maximum: int) -> Callable[[str], int]:
    def count(text: str) -> int:
        if not minimum <= positive_count(text) <= maximum:
            raise argparse.ArgumentTypeError(f"{text!r} must be between {minimum} and {maximum:,}")
        return int(text)

    return count


def _seed(text: str) -> int:
    if not re.fullmatch(r"[0-9]{1,15}", text):
        raise argparse.ArgumentTypeError(f"{text!r} must be a nonnegative integer of at most 15 digits")
    return int(text)


def _side_sizes(text: str) -> tuple[int, ...]:
    parts = [part.strip() for part in re.split("[,+]", text)]
    if len(parts) < 2 or not all(re.fullmatch(r"[1-9][0-9]{0,8}", part) for part in parts):
        raise argparse.ArgumentTypeError(
            f"{text!r} must give two or more sides of at least one node, as in --split 1,4 or"
            " --vary split=1+4,2+3"
        )
    sizes = tuple(map(int, parts))
    if sum(sizes) > SIMULATED_NODES_MAX:
        raise argparse.ArgumentTypeError(f"{text!r} must add up to at most {SIMULATED_NODES_MAX} nodes")
    return sizes


def _profile(text: str) -> str:
    if text not in PROFILES:
        raise argparse.ArgumentTypeError(f"{text!r} is not one of {', '.join(PROFILES)}")
    return text


def _metric_names(text: str) -> list[str]:
    names = list(dict.fromkeys(part.strip() for part in text.split(",")))
    for name in names:
        if name not in METRICS:
            raise argparse.ArgumentTypeError(f"{name!r} is not one of {', '.join(METRICS)}")
    return names


def _yes_or_no(text: str) -> bool:
    if text not in ("yes", "no", "true", "false"):
        raise argparse.ArgumentTypeError(f"{text!r} must be yes or no")
    return text in ("yes", "true")


def _partition_s(text: str) -> float:
    if timeout_s(text) > PARTITION_S_MAX:
        raise argparse.ArgumentTypeError(f"{text!r} must be at most 1h")
    return timeout_s(text)


def _rtt_ms(text: str) -> int:
    if milliseconds(text) > RTT_MS_MAX:
        raise argparse.ArgumentTypeError(f"{text!r} must be at most 1s; for milliseconds, write 150ms")
    return milliseconds(text)


def _link_bytes_per_s(text: str) -> int:
    if bytes_per_s(text) < BYTES_PER_S_MIN:
        raise argparse.ArgumentTypeError(f"{text!r} must be at least 64kbit")
    return bytes_per_s(text)


def _loss(text: str) -> float:
    """Parse a percentage into a probability. The % is required, because 0.1 could mean 0.1% or 10%."""
    if not re.fullmatch(r"\d*\.?\d+%", text) or float(text[:-1]) > LOSS_PERCENT_MAX:
        raise argparse.ArgumentTypeError(
            f"{text!r} must be from 0% to {LOSS_PERCENT_MAX}%, with the percent sign"
        )
    return float(f"{text[:-1]}e-2")
