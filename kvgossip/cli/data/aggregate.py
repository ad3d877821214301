"""``kvgossip aggregate``: show a metric's sum, average, minimum and maximum over all nodes."""

import argparse

from kvgossip.cli.flags.arguments import Commands, add_output, add_url
from kvgossip.terminal.exit_code import ExitCode
lazy from kvgossip.terminal.output import print_json, print_rows
lazy from kvgossip.tools.remote.client import Client

METRICS = ("keys", "writes_per_s", "cpu_permille", "memory_bytes", "disk_free_bytes")
"""Duplicated from ``model/aggregate.py``, which is slow to import. A test keeps them equal."""


def add_command(commands: Commands) -> None:
    parser = commands.add_parser(
        "aggregate",
        help="show a metric's sum, average, min and max over all nodes",
        description="The nodes estimate these values by gossip every minute. ERROR is the possible relative"
        " error of NODES, SUM and AVERAGE. AGE is the time since the values were sampled. The exit code is 5"
        " until the first result is available.",
        epilog="example: kvgossip aggregate keys",
    )
    parser.add_argument("metric", choices=METRICS, help="the metric to aggregate")
    add_output(parser, "table")
    add_url(parser)


def run(arguments: argparse.Namespace) -> ExitCode:
    response = Client(arguments.url).request_json("GET", f"/v1/cluster/aggregate?metric={arguments.metric}")
    if arguments.output == "json":
        print_json(response)
        return ExitCode.OK
    names = ("metric", "count", "sum", "average", "minimum", "maximum", "error", "age_ms")
    metric, count, total, average, minimum, maximum, error, age_ms = (response[name] for name in names)
    row = (
        str(metric),
        f"{count:.6g}",
        f"{total:.6g}",
        f"{average:.6g}",
        str(minimum),
        str(maximum),
        f"{error:.2%}",
        f"{age_ms} ms",
    )
    header = ("METRIC", "NODES", "SUM", "AVERAGE", "MIN", "MAX", "ERROR", "AGE")
    print_rows(arguments.output, header, [row])
    return ExitCode.OK
