"""``kvgossip set-list``: list the members of a set in byte order."""

import argparse

from kvgossip.cli.flags.arguments import Commands, add_format, add_url
from kvgossip.cli.flags.replicas import add_read_replicas
from kvgossip.terminal.exit_code import ExitCode
lazy from kvgossip.client import listings
lazy from kvgossip.terminal.names import print_names
lazy from kvgossip.tools.remote.client import Client, raw


def add_command(commands: Commands) -> None:
    parser = commands.add_parser(
        "set-list",
        help="list the members of a set, or list all sets",
        description="Prints one name per line, in byte order. A set that does not exist is treated as empty.",
        epilog="examples:"
        "\n  kvgossip set-list admins"
        "\n  kvgossip set-list admins --count"
        "\n  kvgossip set-list -o json",
    )
    parser.add_argument("name", metavar="SET", nargs="?", help="the name of the set (default: list all sets)")
    parser.add_argument("--count", action="store_true", help="print only the number of members")
    add_format(parser, "json prints an array (default: plain)")
    add_read_replicas(parser)
    add_url(parser)


def run(arguments: argparse.Namespace) -> ExitCode:
    client = Client(arguments.url)
    if arguments.name is None:
        if arguments.count:
            arguments.parser.error("--count requires SET")
        print_names(client.iterate(listings.keys("set")), arguments.format)
        return ExitCode.OK
    if arguments.count:
        print(client.call(listings.aggregate("set", raw(arguments.name), "count")))
    else:
        print_names(client.iterate(listings.elements("set", raw(arguments.name))), arguments.format)
    return ExitCode.OK
