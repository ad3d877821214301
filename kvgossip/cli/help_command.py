"""``kvgossip help``: lists all commands, or prints the ``--help`` of one."""

import argparse

from kvgossip.cli.flags.arguments import Commands
from kvgossip.cli.flags.parser import command_name, subcommands_of
from kvgossip.terminal.exit_code import ExitCode
lazy from kvgossip.cli.flags.suggestions import unknown_command
lazy from kvgossip.cli.overview import command_list


def add_command(commands: Commands) -> None:
    parser = commands.add_parser(
        "help",
        help="show help for a command, or list all commands",
        description="`kvgossip help COMMAND` is the same as `kvgossip COMMAND --help`.",
        epilog="example: kvgossip help set",
    )
    parser.add_argument(
        "command", metavar="COMMAND", nargs="*", help="the command to describe (default: list all commands)"
    )


def run(arguments: argparse.Namespace) -> ExitCode:
    parser: argparse.ArgumentParser = arguments.build()
    if not arguments.command:
        print(command_list(parser, arguments.command_groups), end="")
        return ExitCode.OK
    path: list[str] = []
    for name in arguments.command:
        word = command_name(name, path)
        known = subcommands_of(parser)
        if not known:
            parser.error(f"`{parser.prog}` has no subcommands")
        if word not in known:
            parser.error(unknown_command(word, path, known))
        parser = known[word]
        path.append(word)
    parser.print_help()
    return ExitCode.OK
