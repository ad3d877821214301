"""``kvgossip demo``: partition and heal five real nodes, and verify every value on each."""

import argparse

from kvgossip.cli.flags.arguments import Commands
from kvgossip.cli.terminal.exit_code import ExitCode


def add_command(commands: Commands) -> None:
    parser = commands.add_parser(
        "demo",
        help="partition and heal a local cluster, in the terminal or, with `--lab`, in a browser",
        description="Start five nodes on this host, which gossip with a fan-out of 2, and load Python's"
        " standard library into them. The demo then partitions the network, writes to both sides, and heals"
        " the partition. It lets anti-entropy repair a node that has missed writes, and verifies every value"
        " on every node. It takes less than 90 seconds, uses about 200 MB of temporary disk space, and needs"
        " no network access.",
        epilog="example: kvgossip demo --lab",
    )
    parser.add_argument(
        "--keep", action="store_true", help="leave the nodes running afterwards, and print commands to try"
    )
    parser.add_argument(
        "--lab",
        action="store_true",
        help="start twelve nodes and the lab, a web page where you partition and heal them yourself",
    )


def run(arguments: argparse.Namespace) -> ExitCode:
    if arguments.lab:
        from kvgossip.cli.demo.lab import run_lab

        return run_lab()
    from kvgossip.cli.demo.scenario import run_demo

    return run_demo(must_keep=arguments.keep)
