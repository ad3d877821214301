"""``kvgossip set``: write one value that is given as text."""

import argparse

from kvgossip.cli.flags.arguments import Commands, add_key
from kvgossip.cli.keys.write_options import add_write_flags, run_write
from kvgossip.terminal.exit_code import ExitCode
lazy from kvgossip.cli.keys.keep_alive import run_keep_alive
lazy from kvgossip.cli.keys.values import from_text


def add_command(commands: Commands) -> None:
    parser = commands.add_parser(
        "set",
        help="set a key to a text value",
        description="Put quotes around a value that contains spaces, and -- before one that starts with a"
        " dash. To store a file, use `kvgossip put`; to add to a set, use `kvgossip set-add`."
        "\n\nWith --mv, the new causal context is printed.",
        epilog="examples:"
        "\n  kvgossip set greeting 'hello, world' --ttl 15m"
        "\n  kvgossip set flags/beta true --replicas majority"
        "\n  kvgossip set services/web/a 10.0.0.5:8080 --ttl 30s --keep-alive",
    )
    add_key(parser)
    parser.add_argument("text", metavar="TEXT", help="the value")
    parser.add_argument(
        "--keep-alive",
        action="store_true",
        help="keep running: renew the TTL three times per period, write the value again if the key is gone,"
        " and delete it on SIGINT or SIGTERM. Needs --ttl",
    )
    add_write_flags(parser)


def run(arguments: argparse.Namespace) -> ExitCode:
    text = arguments.text
    if arguments.keep_alive:
        return run_keep_alive(arguments, from_text(text))
    return run_write(arguments, from_text(text))
