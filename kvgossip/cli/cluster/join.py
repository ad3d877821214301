"""``kvgossip join``: merge two clusters."""

import argparse
lazy from urllib.parse import quote

from kvgossip.cli.flags.arguments import Commands, add_url
from kvgossip.terminal.exit_code import ExitCode
lazy from kvgossip.tools.remote.client import Client


def add_command(commands: Commands) -> None:
    parser = commands.add_parser(
        "join",
        help="merge this node's cluster with another cluster",
        description="Two clusters that were started separately stay separate, even if they have the same"
        " name and secret. This command merges them, including their data. A new node does not need it: it"
        " joins through its --seeds.",
        epilog="example: kvgossip join n4.example",
    )
    parser.add_argument(
        "address",
        metavar="HOST",
        help="a node of the other cluster; add :PORT if its peer port is not 7701",
    )
    add_url(parser)


def run(arguments: argparse.Namespace) -> ExitCode:
    reply = (
        Client(arguments.url)
        .request("POST", f"/v1/cluster/join/{quote(arguments.address, safe='')}")
        .check(202)
    )
    print(f"joining the cluster of {reply.json()['joining']}: kvgossip status shows the progress")
    return ExitCode.OK
