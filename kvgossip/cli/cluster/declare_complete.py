"""``kvgossip declare-complete``: accept the data of a node that waits for its cluster as complete."""

import argparse

from kvgossip.cli.flags.arguments import Commands, add_url
from kvgossip.terminal.exit_code import ExitCode
lazy from kvgossip.terminal.output import escape
lazy from kvgossip.tools.remote.client import Client


def add_command(commands: Commands) -> None:
    parser = commands.add_parser(
        "declare-complete",
        help="accept a node's incomplete copy of the data as complete",
        description="A node that is new, restored or repaired, or that started on a full disk, rejects some"
        " or all requests until it has synced with a complete node."
        " Use this command only if there is no such node, or if all are permanently lost."
        " The keys that were not copied then count as absent, so watchers drop them. It cannot be undone.",
        epilog="example: kvgossip declare-complete --url http://n4.example:7700",
    )
    add_url(parser)


def run(arguments: argparse.Namespace) -> ExitCode:
    result = Client(arguments.url).request_json("POST", "/v1/cluster/declare-complete")
    outcome = "now treats its copy as complete" if result["was_incomplete"] else "was not incomplete"
    if seeds := result["unreached_seeds"]:
        outcome += f"; until it restarts, watches no longer wait for it to reach {escape(', '.join(seeds))}"
    print(f"{escape(result['node'])} {outcome}")
    return ExitCode.OK
