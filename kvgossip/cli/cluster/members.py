"""``kvgossip members``: show one node's view of the membership, once or continuously.

Among the wide columns, PHI is the suspicion level of the phi accrual failure detector, GENERATION counts the
node's starts on its data directory, and INCARNATION is SWIM's counter for refuting suspicions.
"""

import argparse
from collections.abc import Iterator
from typing import Any
lazy import sys

lazy from rich.live import Live
lazy from rich.text import Text

from kvgossip.cli.cluster import status_format as member_format
from kvgossip.cli.flags.arguments import Commands, add_output, add_url, add_wide
from kvgossip.model.health import BLOCKED_BY_FAULT_RULES
from kvgossip.terminal.exit_code import ExitCode
lazy from kvgossip.client.http.failback import Failback
lazy from kvgossip.client.http.session import Session
lazy from kvgossip.terminal.output import print_json, print_note, print_rows
lazy from kvgossip.tools.remote.client import Client

type TableRow = tuple[str, ...]

WATCH_INTERVAL_S = 1.0
HEADER = ("NODE", "STATE", "LAST SEEN", "ZONE", "API", "HEALTH")
"""The default columns, which fit an 80-column terminal."""
WIDE_HEADER = (
    *("NODE", "STATE", "LAST SEEN", "HEALTH", "ZONE", "ROUND TRIP", "PHI", "KEYS", "PEER", "API", "REPLICA"),
    *("GENERATION", "INCARNATION", "SOFTWARE", "TAGS", "LINK"),
)
_VOLATILE_FIELDS = (
    "heard_ms_ago",
    "round_trip_ms",
    "link_round_trip_ms",
    "link_trouble",
    "phi",
    "load",
    "root",
)
"""Fields that change constantly. ``--watch`` does not reprint the table if only these change."""


def add_command(commands: Commands) -> None:
    parser = commands.add_parser(
        "members",
        help="list the cluster's nodes, as this node sees them",
        description="LAST SEEN is the time since the last message from a node. API is its address for"
        " clients; `loopback only` means that it accepts clients only from its own host. HEALTH is ok, or the"
        " known health problems of a live node, or `earlier instance` for a node that was replaced by a new"
        " one with the same name.",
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


def run(arguments: argparse.Namespace) -> ExitCode:
    client = Client(arguments.url)
    if not arguments.watch:
        _print(arguments, client.read_members())
    elif arguments.output == "table" and sys.stdout.isatty():
        _draw_live(client, is_wide=arguments.wide)
    else:
        _print_changes(client, arguments)
    return ExitCode.OK


def _poll_members(client: Client) -> Iterator[dict[str, Any]]:
    from time import sleep

    failback = Failback(client.pool.node_order, client.pool.credentials)
    while True:
        yield client.read_members()
        if client.pool.node_order.preferred_index:
            failback.start(Session(None))
        sleep(WATCH_INTERVAL_S)


def _draw_live(client: Client, *, is_wide: bool) -> None:
    from kvgossip.terminal.output import table_lines, terminal_width

    with Live(auto_refresh=False) as live:
        for response in _poll_members(client):
            lines = table_lines(*_table(response, is_wide=is_wide), terminal_width())
            live.update(Text("\n".join(lines)), refresh=True)


def _print_changes(client: Client, arguments: argparse.Namespace) -> None:
    previous: list[member_format.Member] = []
    for response in _poll_members(client):
        stable_view = [
            {name: value for name, value in member.items() if name not in _VOLATILE_FIELDS}
            for member in response["members"]
        ]
        if stable_view != previous:
            if previous and arguments.output != "json":
                print()
            previous = stable_view
            _print(arguments, response)
            sys.stdout.flush()


def _print(arguments: argparse.Namespace, response: dict[str, Any]) -> None:
    if arguments.output == "json":
        print_json(response)
    elif arguments.output == "plain":
        print_rows("plain", WIDE_HEADER, [_wide_row(member, is_plain=True) for member in response["members"]])
    else:
        print_rows("table", *_table(response, is_wide=arguments.wide))
        for member in response["members"]:
            if member["link_trouble"] == BLOCKED_BY_FAULT_RULES:
                print_note(f"{member['name']} is {BLOCKED_BY_FAULT_RULES}")
        if arguments.wide:
            for note in _redis_master_notes(response["members"]):
                print_note(note)


def _redis_master_notes(members: list[member_format.Member]) -> Iterator[str]:
    """Name each zone's shared master, and the members of that zone whose clients do not use it."""
    live = [each for each in members if each["redis_role"] and each["state"] in ("alive", "suspect")]
    for master in live:
        if master["redis_master"] == "shared" and master["redis_role"] in ("master", "provisional-master"):
            zone = master["zone"]
            yield f"{master['name']} is the Redis master" + (f" of the zone {zone}" if zone else "")
            for member in live:
                if member["zone"] == zone and member["redis_master"] == "self":
                    yield f"{member['name']} names itself instead, because it lacks --redis-master shared"


def _table(response: dict[str, Any], *, is_wide: bool) -> tuple[TableRow, list[TableRow]]:
    members = response["members"]
    if is_wide:
        return WIDE_HEADER, [_wide_row(member) for member in members]
    labels = [(member["name"], member["api"]) for member in members if not member["replaced_by"]]
    return HEADER, [
        _row(member, is_ambiguous=labels.count((member["name"], member["api"])) > 1) for member in members
    ]


def _row(member: member_format.Member, *, is_ambiguous: bool) -> TableRow:
    return (
        f"{member['name']} ({member['replica']})" if is_ambiguous else str(member["name"]),
        str(member["state"]),
        member_format.short_last_heard(member),
        str(member["zone"]) or "–",
        member_format.api_address(member),
        "stopped"
        if member["is_stopped"] and not member["replaced_by"]
        else member_format.short_health(member),
    )


def _wide_row(member: member_format.Member, *, is_plain: bool = False) -> TableRow:
    load = member["load"]
    return (
        str(member["name"]),
        str(member["state"]),
        member_format.last_heard(member, is_plain=is_plain),
        member_format.health(member),
        str(member["zone"]) or "–",
        member_format.milliseconds(member["round_trip_ms"]),
        str(member["phi"]),
        str(load["keys"]),
        str(member["peer"]),
        str(member["api"]),
        str(member["replica"]),
        str(member["generation"]),
        str(member["incarnation"]),
        str(member["software"]),
        member_format.tags(member) or "–",
        member_format.link_state(member),
    )
