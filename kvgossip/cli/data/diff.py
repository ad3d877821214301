"""``kvgossip diff``: list the keys that differ between two nodes, or a node and a file."""

import argparse
from pathlib import Path

from kvgossip.cli.flags.arguments import KINDS, Commands, add_format, add_url
from kvgossip.cli.flags.key_selection import add_partial_prefix, check_prefix
from kvgossip.cli.flags.read_options import add_read_options, read_options
from kvgossip.terminal.exit_code import CommandError, ExitCode
lazy from kvgossip.address import is_host_and_port
lazy from kvgossip.tools.data.diff_engine import compare
lazy from kvgossip.tools.remote.nodes import Nodes


def add_command(commands: Commands) -> None:
    parser = commands.add_parser(
        "diff",
        help="compare the keys of two nodes, or of a node and a file",
        description="Prints a line for each key whose values, content types or expiry times differ: only-A,"
        " only-B or differs, then the kind and the key. The exit code is 6 if any key differs. Keys that"
        " differ are read again before they are reported, to allow for writes that are still replicating. To"
        " compare with an export of a prefix, give the same --prefix. The keys of any other file, such as"
        " YAML, get --prefix put before them, as in import.",
        epilog="example: kvgossip diff http://n1:7700 http://n2:7700 --prefix app/",
    )
    parser.add_argument("a", metavar="A", help="the URL of a node, or a file that import reads; - is stdin")
    parser.add_argument(
        "b", metavar="B", nargs="?", help="the other node or file (default: the node at --url)"
    )
    parser.add_argument("--prefix", default="", help="only keys that start with this prefix")
    add_partial_prefix(parser)
    parser.add_argument(
        "--kind", choices=KINDS, help="only keys of this kind, or only sets or maps (default: all)"
    )
    add_read_options(parser)
    add_format(parser, "json prints the differences as an array (default: plain)")
    add_url(parser)


def run(arguments: argparse.Namespace) -> ExitCode:
    def parse_source(text: str | None) -> Nodes | str:
        if text is None:
            return arguments.url  # type: ignore[no-any-return]
        if "://" in text or (is_host_and_port(text) and not Path(text).exists()):
            return Nodes(text, arguments.timeout, first_only=True, credentials=arguments.url.credentials)
        if text != "-" and not Path(text).exists():
            arguments.parser.error(f"{text} is neither a file nor a node: write a node as http://host:port")
        if text != "-" and Path(text).is_dir():
            raise CommandError(f"{text} is a directory: compare it with kvgossip apply --check")
        return text

    check_prefix(arguments.prefix, is_partial=arguments.partial_prefix)
    a, b = parse_source(arguments.a), parse_source(arguments.b)
    if isinstance(a, str) and isinstance(b, str):
        arguments.parser.error("one of A and B must be a node: write http://host:port")
    kinds = (arguments.kind,) if arguments.kind else KINDS
    return compare(
        a,
        b,
        prefix=arguments.prefix,
        kinds=kinds,
        output=arguments.format,
        options=read_options(arguments),
    )
