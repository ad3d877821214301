"""``kvgossip compact``: reclaim the disk space of deleted and overwritten values immediately."""

import argparse
lazy import time

from kvgossip.cli.flags.arguments import Commands, add_url
from kvgossip.terminal.exit_code import CommandError, ExitCode
lazy from kvgossip.tools.remote.client import Client

POLL_S = 0.25
IDLE_S_MAX = 10.0
"""A requested compaction starts promptly, so a node that stays idle this long has restarted."""


def add_command(commands: Commands) -> None:
    parser = commands.add_parser(
        "compact",
        help="reclaim the disk space of deleted values now",
        description="A node compacts its database automatically a few minutes after many deletes, and"
        " immediately when the disk is full. This command starts a compaction now, waits for it to finish,"
        " and reports how much space was freed. The node keeps serving requests.",
        epilog="example: kvgossip compact --url http://127.0.0.1:7710",
    )
    add_url(parser)


def run(arguments: argparse.Namespace) -> ExitCode:
    """Start a compaction and poll for the result, since it may outlast the request timeout."""
    client = Client(arguments.url)
    response = client.request("POST", "/v1/compact").check(202)
    compaction_number, last_active_s = response.json()["number"], time.monotonic()
    while time.monotonic() < last_active_s + IDLE_S_MAX:
        state = client.request_json("GET", "/v1/compact")
        match state["last"]:
            case {"number": int(finished_number), "error": str(error)} if (
                finished_number >= compaction_number
            ):
                raise CommandError(error)
            case {"number": int(finished_number), "freed_bytes": int(freed), "disk_bytes": int(disk_bytes)}:
                if finished_number >= compaction_number:
                    print(f"{freed:,} bytes freed; the data takes {disk_bytes:,} bytes")
                    return ExitCode.OK
        if state["running"]:
            last_active_s = time.monotonic()
        time.sleep(POLL_S)
    raise CommandError("the node restarted before the compaction finished: try again")
