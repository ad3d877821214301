"""``kvgossip retirement``: which deleted keys still take space, and what holds them up."""

import argparse
from collections.abc import Iterator
from typing import Any, TypeAlias

from kvgossip.cli.flags.arguments import Commands, add_output, add_url
from kvgossip.cli.terminal.exit_code import ExitCode
from kvgossip.cli.terminal.humanize import counted, duration

GcCoordinator: TypeAlias = dict[str, Any]
"""As ``/v1/cluster/retirement`` has it."""
PATH = "/v1/cluster/retirement"


def add_command(commands: Commands) -> None:
    parser = commands.add_parser(
        "retirement",
        help="show the state of tombstone garbage collection",
        description="A deleted or expired key leaves a small tombstone, which is removed once every node has"
        " seen it. This command shows how many tombstones remain, and which nodes are holding up their"
        " removal.",
        epilog="example: kvgossip retirement",
    )
    parser.add_argument(
        "--begin",
        action="store_true",
        help="start a collection now on a node of release 0.2.0; later releases do this automatically",
    )
    add_output(parser, "table")
    add_url(parser)
    parser.set_defaults(run=run)


def run(arguments: argparse.Namespace) -> ExitCode:
    from kvgossip.cli.client.client import Client
    from kvgossip.cli.terminal.output import escape, print_json

    found = Client(arguments.url).expect("POST" if arguments.begin else "GET", PATH)
    if arguments.output == "json":
        print_json(found)
    else:
        for line in lines(found):
            print(escape(line))
    return ExitCode.OK


def lines(found: GcCoordinator) -> Iterator[str]:
    """What is kept, and what to do about it."""
    if found["waiting"]:
        age = duration(found["oldest_ms_ago"])
        yield f"{counted(found['waiting'], 'tombstone')} awaiting garbage collection (the oldest for {age})"
    else:
        yield "no tombstones awaiting garbage collection"
    if ahead_ms := found.get("oldest_ms_ahead"):
        yield (
            f"the first can be removed in {duration(ahead_ms)}, because it was deleted while a clock was"
            " ahead"
        )
    if found["is_behind"]:
        yield "this node is catching up on deletes whose tombstones other nodes have already removed"
    if found["waiting"]:
        yield from remedies(found)


def remedies(found: GcCoordinator) -> Iterator[str]:
    """What an operator can do about each member that holds something up."""
    from shlex import quote

    yield from lasting(found)
    for member in found["held_up_by"]:
        name = member["name"]
        if member["reason"] == "disk":
            continue
        if member["state"] == "down":
            yield (
                f"waiting for {name}, which is down; only if it will never return, run `kvgossip forget"
                f" {quote(name)}`"
            )
        elif member["state"] == "alive":
            yield (
                f"waiting for {name}, which is alive but does not respond to this node; check the network"
                " between them"
            )
        else:
            yield f"waiting for {name}, which has not responded recently"


def lasting(found: GcCoordinator) -> Iterator[str]:
    """What an operator has to do about members that answer, and still hold something up."""
    for member in found["held_up_by"]:
        if member["reason"] == "disk":
            yield f"{member['name']} cannot write to its disk; free some space there, or see its log"
