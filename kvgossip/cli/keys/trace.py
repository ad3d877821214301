"""``kvgossip trace``: show which nodes have stored the latest write of a key."""

import argparse
lazy from json import loads

from kvgossip.cli.flags.arguments import Commands, add_key, add_output, add_url, key_kind
from kvgossip.terminal.exit_code import ExitCode
lazy from kvgossip.cli.keys.hints import explain_missing
lazy from kvgossip.terminal.output import print_json, print_rows
lazy from kvgossip.tools.remote.client import Client, ClientOperation

HEADER = ("WRITE", "NODE", "ZONE", "STATE", "STORED")
_HAS_WRITE_LABELS = {True: "yes", False: "no", None: "no answer"}


def add_command(commands: Commands) -> None:
    parser = commands.add_parser(
        "trace",
        help="show which nodes have the latest write of a key",
        description="Asks every node whether it has stored the write. For a multi-value key, each sibling is"
        " traced.",
        epilog="example: kvgossip trace config/app.json",
    )
    add_key(parser)
    add_output(parser, "table")
    add_url(parser)


def run(arguments: argparse.Namespace) -> ExitCode:
    client = Client(arguments.url)
    writes = [client.request_json("GET", f"/v1/writes/{dot}") for dot in _last_writes(client, arguments)]
    if arguments.output == "json":
        print_json({"key": arguments.key, "writes": writes})
        return ExitCode.OK
    rows = []
    for write in writes:
        for member in write["members"]:
            label = _HAS_WRITE_LABELS[member["has_it"]]
            rows.append((str(write["dot"]), member["name"], member["zone"] or "–", member["state"], label))
    print_rows(arguments.output, HEADER, rows)
    return ExitCode.OK


def _last_writes(client: Client, arguments: argparse.Namespace) -> list[str]:
    """Return the dots of a key's latest writes. Raises ``CommandError`` if the node has none."""
    reply = client.perform(ClientOperation("get", key_kind(arguments), arguments.key))
    if reply.status == 300:
        return [sibling["dot"] for sibling in loads(reply.body)]
    dot = reply.headers.get("Kv-Dot")
    if dot is None:
        raise explain_missing(
            reply.to_command_error(), arguments.url, arguments.key, key_kind(arguments), "trace"
        )
    return [dot]
