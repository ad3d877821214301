"""``kvgossip set-remove``: remove members from a set, or the whole set."""

import argparse

from kvgossip.cli.flags.arguments import Commands, add_url
from kvgossip.cli.flags.replicas import add_delete_replicas, report_replication
from kvgossip.terminal.exit_code import ExitCode
lazy from kvgossip.client.element_calls import change_members, clear, validate_members
lazy from kvgossip.tools.remote.client import Client, raw


def add_command(commands: Commands) -> None:
    parser = commands.add_parser(
        "set-remove",
        help="remove members from a set, or delete the whole set",
        description="Prints the number of members removed. A member that is added concurrently on another"
        " node is kept (add wins).",
        epilog="examples:\n  kvgossip set-remove admins ada\n  kvgossip set-remove admins --all",
    )
    parser.add_argument("name", metavar="SET", help="the name of the set")
    parser.add_argument("members", metavar="MEMBER", nargs="*", help="the members to remove")
    parser.add_argument("--all", action="store_true", help="delete the whole set")
    add_delete_replicas(parser)
    add_url(parser)


def run(arguments: argparse.Namespace) -> ExitCode:
    if arguments.all is bool(arguments.members):
        arguments.parser.error("specify either the members to remove or --all")
    client, name = Client(arguments.url), raw(arguments.name)
    members = validate_members(arguments.name, arguments.members)
    calls = [clear("set", name)] if arguments.all else change_members(name, members, "remove", "removed")
    count = sum(map(client.call, calls))
    print(f"removed {count:,}")
    return report_replication(arguments)
