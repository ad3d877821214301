"""``kvgossip rtt``: show the round-trip time to each member, measured by probes and by TCP."""

import argparse

from kvgossip.cli.cluster import status_format as member_format
from kvgossip.cli.flags.arguments import Commands, add_output, add_url
from kvgossip.terminal.exit_code import ExitCode
lazy from kvgossip.terminal.output import print_json, print_rows
lazy from kvgossip.tools.remote.client import Client


def add_command(commands: Commands) -> None:
    parser = commands.add_parser(
        "rtt",
        help="show the round-trip time to every other node",
        description="PROBE is the round-trip time of the last direct probe, including processing time on"
        " both nodes. LINK is the kernel's measurement for the open connection. A dash means that there is"
        " no measurement.",
        epilog="example: kvgossip rtt -o plain",
    )
    add_output(parser, "table")
    add_url(parser)


def run(arguments: argparse.Namespace) -> ExitCode:
    response = Client(arguments.url).read_members()
    others = [member for member in response["members"] if not member["is_self"]]
    if arguments.output == "json":
        names = ("name", "replica", "peer", "zone", "state", "round_trip_ms", "link_round_trip_ms")
        print_json({"members": [{name: member[name] for name in names} for member in others]})
        return ExitCode.OK
    rows = [
        (
            str(member["name"]),
            str(member["state"]),
            str(member["zone"]) or "–",
            member_format.milliseconds(member["round_trip_ms"]),
            member_format.milliseconds(member["link_round_trip_ms"]),
            str(member["peer"]),
        )
        for member in others
    ]
    print_rows(arguments.output, ("NODE", "STATE", "ZONE", "PROBE", "LINK", "PEER"), rows)
    return ExitCode.OK
