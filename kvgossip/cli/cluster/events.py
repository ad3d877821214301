"""``kvgossip events``: stream the membership events that one node observes."""

import argparse
lazy from datetime import datetime

from kvgossip.cli.cluster import status_format as member_format
from kvgossip.cli.flags.arguments import Commands, add_output, add_url
from kvgossip.terminal.exit_code import CommandError, ExitCode
lazy from kvgossip.terminal.output import escape
lazy from kvgossip.tools.remote.client import Client


def add_command(commands: Commands) -> None:
    parser = commands.add_parser(
        "events",
        help="stream membership events as they happen",
        description="The event kinds are join, alive, suspect, down, leave, change and forget. Runs until it"
        " is interrupted. The exit code is 4 if the node stops.",
        epilog="example: kvgossip events -o json",
    )
    add_output(parser, "table")
    add_url(parser)


def run(arguments: argparse.Namespace) -> ExitCode:
    from json import loads

    from kvgossip.terminal.broken_pipe import exit_when_pipe_closes

    client = Client(arguments.url)
    exit_when_pipe_closes()
    for line in client.get_stream("/v1/cluster/events"):
        if line.startswith(b"data: "):
            _print_event(loads(line.removeprefix(b"data: ")), arguments.output)
    raise CommandError(f"{client.url}: the event stream was interrupted", ExitCode.UNREACHABLE)


def _print_event(event: dict[str, object], output: str) -> None:
    """Print one event. Raises ``CommandError`` for the event that ends the stream."""
    from json import dumps

    if event["kind"] == "end":
        if event["reason"] == "stopping":
            raise CommandError("the node is stopping", ExitCode.UNREACHABLE)
        if event["reason"] == "forbidden":
            raise CommandError(
                "the account no longer has the observe permission, which is needed to see events"
            )
        raise CommandError(
            "the node closed the stream because the output of this command is not being read fast enough"
        )
    if output == "json":
        print(dumps(event), flush=True)
        return
    identity = [str(event["kind"]), str(event["name"]), str(event["peer"]), str(event["replica"])]
    row = [escape(cell) for cell in (*identity, member_format.health(event))]
    if output == "plain":
        print("\t".join(row), flush=True)
    else:
        kind, name, peer, replica, state = row
        print(f"{datetime.now():%H:%M:%S}  {kind:<7}  {name}  {peer}  {replica}  {state}", flush=True)
