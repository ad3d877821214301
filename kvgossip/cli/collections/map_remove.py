"""``kvgossip map-remove``: remove fields of a map, or the whole map."""

import argparse

from kvgossip.cli.flags.arguments import Commands, add_url
from kvgossip.cli.flags.replicas import add_delete_replicas, report_replication
from kvgossip.terminal.exit_code import ExitCode
lazy from kvgossip.client.element_calls import clear
lazy from kvgossip.tools.remote.client import Client, ClientOperation, raw


def add_command(commands: Commands) -> None:
    parser = commands.add_parser(
        "map-remove",
        help="remove fields from a map, or delete the whole map",
        description="A field that is written concurrently on another node is kept.",
        epilog="examples:\n  kvgossip map-remove site theme\n  kvgossip map-remove site --all",
    )
    parser.add_argument("name", metavar="MAP", help="the name of the map")
    parser.add_argument("fields", metavar="FIELD", nargs="*", help="the fields to remove")
    parser.add_argument(
        "--all", action="store_true", help="delete the whole map, and print the number of fields removed"
    )
    add_delete_replicas(parser)
    add_url(parser)


def run(arguments: argparse.Namespace) -> ExitCode:
    if arguments.all is bool(arguments.fields):
        arguments.parser.error("specify either the fields to remove or --all")
    client = Client(arguments.url)
    if arguments.all:
        count = client.call(clear("map", raw(arguments.name)))
        print(f"removed {count:,}")
    else:
        for field in arguments.fields:
            client.perform(ClientOperation("delete", "map", arguments.name, field)).check(204)
    return report_replication(arguments)
