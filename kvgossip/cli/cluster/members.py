"""``kvgossip members``: who is in the cluster, as one node sees it; once, or until interrupted."""

import argparse
from collections.abc import Iterator
from typing import TYPE_CHECKING, Any, TypeAlias

from kvgossip.cli.cluster import member_format as cells
from kvgossip.cli.flags.arguments import Commands, add_output, add_url, add_wide
from kvgossip.cli.terminal.exit_code import ExitCode

if TYPE_CHECKING:
    from kvgossip.cli.client.client import Client

Row: TypeAlias = tuple[str, ...]

WATCH_S = 1.0
HEADER = ("NODE", "STATE", "HEARD", "ZONE", "API", "HEALTH")
"""What fits into 80 columns."""
WIDE_HEADER = (
    *("NODE", "STATE", "HEARD", "HEALTH", "ZONE", "ROUND TRIP", "PHI", "KEYS", "PEER", "API", "REPLICA"),
    *("GENERATION", "INCARNATION", "SOFTWARE", "TAGS", "LINK"),
)
_MEASURED = ("heard_ms_ago", "round_trip_ms", "link_round_trip_ms", "link_trouble", "phi", "load", "root")
"""Fields that change all the time. A change of these alone does not print a table again."""


def add_command(commands: Commands) -> None:
    parser = commands.add_parser(
        "members",
        help="list the cluster's nodes, as this node sees them",
        description="HEARD is the time since the last message from a node. API is its address for clients;"
        " `loopback only` means that it accepts clients only from its own host. HEALTH is ok, or the"
        " problems that keep a live node from serving, or `earlier instance` for a node that was replaced by"
        " a new one with the same name.",
        epilog="example: kvgossip members --watch",
    )
    parser.add_argument(
        "--watch",
        action="store_true",
        help="keep the table up to date until interrupted; if the output is a file or a pipe, print it after"
        " each change",
    )
    add_wide(parser)
    add_output(parser, "table")
    add_url(parser)
    parser.set_defaults(run=run)


def run(arguments: argparse.Namespace) -> ExitCode:
    import sys

    from kvgossip.cli.client.client import Client

    client = Client(arguments.url)
    if not arguments.watch:
        _print(arguments, _ask(client))
    elif arguments.output == "table" and sys.stdout.isatty():
        _draw_live(client, is_wide=arguments.wide)
    else:
        _print_changes(client, arguments)
    return ExitCode.OK


def _ask(client: "Client") -> dict[str, Any]:
    return client.expect("GET", "/v1/cluster/members")


def _again_and_again(client: "Client") -> Iterator[dict[str, Any]]:
    """Never ends by itself."""
    from time import sleep

    while True:
        yield _ask(client)
        sleep(WATCH_S)


def _draw_live(client: "Client", *, is_wide: bool) -> None:
    from rich.live import Live
    from rich.text import Text

    from kvgossip.cli.terminal.output import table_lines, terminal_width

    with Live(auto_refresh=False) as live:
        for answer in _again_and_again(client):
            lines = table_lines(*_table(answer, is_wide=is_wide), terminal_width())
            live.update(Text("\n".join(lines)), refresh=True)


def _print_changes(client: "Client", arguments: argparse.Namespace) -> None:
    import sys

    last: list[cells.Member] = []
    for answer in _again_and_again(client):
        steady = [
            {name: value for name, value in member.items() if name not in _MEASURED}
            for member in answer["members"]
        ]
        if steady != last:
            if last and arguments.output != "json":
                print()
            last = steady
            _print(arguments, answer)
            sys.stdout.flush()


def _print(arguments: argparse.Namespace, answer: dict[str, Any]) -> None:
    from kvgossip.cli.terminal.output import print_json, print_rows

    if arguments.output == "json":
        print_json(answer)
    else:
        is_wide = arguments.wide or arguments.output == "plain"
        print_rows(arguments.output, *_table(answer, is_wide=is_wide))


def _table(answer: dict[str, Any], *, is_wide: bool) -> tuple[Row, list[Row]]:
    """The header and the rows."""
    members = answer["members"]
    if is_wide:
        return WIDE_HEADER, [_wide_row(member) for member in members]
    return HEADER, [_row(member) for member in members]


def _row(member: cells.Member) -> Row:
    return (
        str(member["name"]),
        str(member["state"]),
        cells.short_heard(member),
        str(member["zone"]) or "–",
        cells.api(member),
        cells.short_health(member),
    )


def _wide_row(member: cells.Member) -> Row:
    load = member["load"]
    return (
        str(member["name"]),
        str(member["state"]),
        cells.heard(member),
        cells.health(member),
        str(member["zone"]) or "–",
        cells.milliseconds(member["round_trip_ms"]),
        str(member["phi"]),
        str(load["keys"]),
        str(member["peer"]),
        str(member["api"]),
        str(member["replica"]),
        str(member["generation"]),
        str(member["incarnation"]),
        str(member["software"]),
        cells.tags(member) or "–",
        cells.link(member),
    )
