"""``kvgossip put``: write one value from a file or from stdin."""

import argparse
from pathlib import Path

from kvgossip.cli.flags.arguments import Commands, add_key
from kvgossip.cli.keys.write_options import add_write_flags, run_write
from kvgossip.terminal.exit_code import CommandError, ExitCode
lazy from kvgossip.cli.keys.values import (
    NoSuchFileError,
    TypedValue,
    from_file,
    from_json,
    from_text,
    is_input_reference,
)


def add_command(commands: Commands) -> None:
    parser = commands.add_parser(
        "put",
        help="set a key from a file or stdin",
        description="The content type is inferred from the file name, unless --type is given. To store text"
        " from the command line, use `kvgossip set`."
        "\n\nWith --mv, the new causal context is printed.",
        epilog="example: kvgossip put config/app.json ./app.json --ttl 12h",
    )
    add_key(parser)
    source = parser.add_mutually_exclusive_group()
    source.add_argument(
        "file", metavar="FILE", nargs="?", help="the file to store; - means stdin, which is the default"
    )
    source.add_argument("--value", help="store this text instead of a file, like `kvgossip set`")
    parser.add_argument(
        "--from-json",
        action="store_true",
        help="read the output of `get -o json`, and store its value, content type and expiry time",
    )
    add_write_flags(parser)


def run(arguments: argparse.Namespace) -> ExitCode:
    return run_write(arguments, _read_value(arguments))


def _read_value(arguments: argparse.Namespace) -> TypedValue:
    if arguments.file is None and arguments.value is not None:
        if arguments.from_json:
            arguments.parser.error("--from-json reads a file or stdin, and cannot be combined with --value")
        return from_text(arguments.value)
    read = from_json if arguments.from_json else from_file
    name = arguments.file or "-"
    if is_input_reference(name) and not Path(name).exists():
        name = name.removeprefix("@")
    try:
        return read(name)
    except NoSuchFileError as error:
        raise CommandError(f"{error}; to store literal text, use `kvgossip set KEY TEXT`") from None
