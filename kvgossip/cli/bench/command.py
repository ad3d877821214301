"""``kvgossip bench partition``: measure how fast a cluster converges after a network partition."""

import argparse
import re
from collections.abc import Callable
from pathlib import Path

from kvgossip.cli.flags.arguments import (
    Commands,
    add_access,
    add_output,
    milliseconds,
    positive_count,
    timeout_s,
)
from kvgossip.cli.flags.bandwidth import bytes_per_s
from kvgossip.cli.terminal.exit_code import ExitCode

NODES, NODES_MAX = 5, 32
KEYS, KEYS_MAX = 20_000, 10_000_000
DIFFERENCES_MAX = 1_000_000
RUNS_MAX = 100
PARTITION_S, PARTITION_S_MAX = 10.0, 3_600
RTT_MS_MAX = 1_000
LOSS_PERCENT_MAX = 10
BYTES_PER_S_MIN = 8_000
CONVERGENCE_TIMEOUT_S = 300.0
BYTES_PER_KEY_MAX = 1_000
"""A generous estimate of the traffic for one key, from which the time limit on a slow link follows."""
KEYS_PER_S_MIN = 1_000

_EXAMPLES = """examples:
  kvgossip bench partition
  kvgossip bench partition --conflicts
  kvgossip bench partition --rtt 150ms --bandwidth 10Mbit --plot heal.png
  kvgossip bench partition --url n1:7700,n2:7700,n3:7700 --runs 5 -o json"""


def add_command(commands: Commands) -> None:
    bench = commands.add_parser(
        "bench", help="measure how fast a cluster converges after a network partition", epilog=_EXAMPLES
    )
    benchmarks = bench.add_subparsers(title="benchmarks", metavar="BENCHMARK", required=True)
    parser = benchmarks.add_parser(
        "partition",
        help="measure how fast a cluster converges after a network partition",
        description="Starts local nodes, loads them with JSON values of about 250 bytes, partitions them,"
        " writes to both sides, heals the partition, and verifies every key on every node. It reports the"
        " time to converge, the bytes sent, and the latency and errors that clients saw. The exit code is 1"
        " if a key is wrong.\n\nWith --url, it partitions your own cluster instead, which affects all of its"
        " clients. It writes only under kvgossip-bench/, and it heals the partition and deletes its keys"
        " even after Ctrl-C.",
        epilog=_EXAMPLES,
    )
    _add_size_options(parser)
    parser.add_argument(
        "--conflicts",
        dest="reports_conflicts",
        action="store_true",
        help="switch history on for the benchmark's keys, and report which writes lost to a concurrent one."
        " The times then include the history records",
    )
    add_output(parser, "table")
    parser.add_argument(
        "--plot",
        dest="plot_file",
        metavar="FILE",
        type=Path,
        help="also save a plot as a .png, .svg or .pdf file; needs kvgossip[plots]",
    )
    _add_link_options(parser)
    connection = parser.add_argument_group("connection")
    connection.add_argument(
        "--url",
        dest="explicit_url",
        metavar="URL,...",
        help="measure this cluster instead of local nodes. List every node; each must run with"
        " --allow-faults. The zone of the first node is separated from the rest or, without zones, the first"
        " half of the list. KVGOSSIP_URL is ignored",
    )
    add_access(connection)
    parser.set_defaults(run=run)


def run(arguments: argparse.Namespace) -> ExitCode:
    difference_count = arguments.difference_count or max(1, arguments.key_count // 10)
    has_link = arguments.rtt_ms is not None or arguments.link_bytes_per_s is not None
    if difference_count > arguments.key_count:
        arguments.parser.error(
            f"--differences {difference_count} exceeds the {arguments.key_count:,} keys; raise --keys"
        )
    if arguments.explicit_url is not None and (
        has_link or arguments.link_loss or arguments.node_count is not None
    ):
        arguments.parser.error(
            "--nodes, --rtt, --bandwidth and --loss apply only to local nodes, not to --url"
        )
    if arguments.link_loss and not arguments.rtt_ms:
        arguments.parser.error("--loss needs --rtt, because a lost segment is resent one round trip later")

    from kvgossip.cli.bench.experiment import ExperimentPlan
    from kvgossip.cli.bench.link import LinkShape
    from kvgossip.cli.bench.partition import LocalTarget, run_partition

    convergence_timeout_s = CONVERGENCE_TIMEOUT_S + arguments.key_count / KEYS_PER_S_MIN
    if arguments.link_bytes_per_s is not None:
        convergence_timeout_s += difference_count * BYTES_PER_KEY_MAX / arguments.link_bytes_per_s
    rtt_s = (arguments.rtt_ms or 0) / 1_000
    shape = LinkShape(rtt_s, arguments.link_bytes_per_s, arguments.link_loss) if has_link else None
    return run_partition(
        arguments.explicit_url or LocalTarget(arguments.node_count or NODES, shape, arguments.timeout),
        ExperimentPlan(
            arguments.key_count,
            difference_count,
            arguments.partition_s,
            convergence_timeout_s,
            reports_conflicts=arguments.reports_conflicts,
        ),
        run_count=arguments.run_count,
        output=arguments.output,
        plot=arguments.plot_file,
    )


def _add_size_options(parser: argparse.ArgumentParser) -> None:
    for flag, dest, minimum, maximum, default, text in (
        ("--nodes", "node_count", 2, NODES_MAX, None, f"the number of local nodes (default: {NODES})"),
        ("--keys", "key_count", 1, KEYS_MAX, KEYS, f"the number of keys to load (default: {KEYS})"),
        (
            *("--differences", "difference_count", 1, DIFFERENCES_MAX, None),
            "the number of keys to change during the partition (default: a tenth of the keys)",
        ),
        ("--runs", "run_count", 1, RUNS_MAX, 1, "repeat the benchmark, and report medians (default: 1)"),
    ):
        parser.add_argument(
            flag, dest=dest, metavar="N", type=_count_between(minimum, maximum), default=default, help=text
        )
    parser.add_argument(
        "--duration",
        dest="partition_s",
        metavar="DURATION",
        type=_partition_s,
        default=PARTITION_S,
        help="how long the partition lasts, or longer if the writes need it (default: 10s)",
    )


def _add_link_options(parser: argparse.ArgumentParser) -> None:
    link = parser.add_argument_group("emulated link between the two sides (local nodes on Linux)")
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
        default=0.0,
        help="the share of TCP segments lost in each direction, such as 1%%; needs --rtt. Each is resent one"
        " round trip later. Unlike real TCP, the sender neither slows down nor waits for a timeout",
    )


def _count_between(minimum: int, maximum: int) -> Callable[[str], int]:
    def count(text: str) -> int:
        if not minimum <= positive_count(text) <= maximum:
            raise argparse.ArgumentTypeError(f"{text!r} must be between {minimum} and {maximum:,}")
        return int(text)

    return count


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
