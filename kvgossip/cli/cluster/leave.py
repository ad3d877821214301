"""``kvgossip leave``: make a node leave the cluster in order, and end its process."""

import argparse

from kvgossip.cli.flags.arguments import Commands, add_url
from kvgossip.cli.terminal.exit_code import CommandError, ExitCode
from kvgossip.cli.terminal.plural import counted


def add_command(commands: Commands) -> None:
    parser = commands.add_parser(
        "leave",
        help="make the node leave the cluster and shut down gracefully",
        description="Has the same effect as SIGTERM: the node stops accepting writes, replicates its writes"
        " to a remaining node, announces that it is leaving, and exits within ten seconds. Exit code 7 means"
        " that some writes were not acknowledged in time; in that case, keep its data directory. Also keep"
        " the data directory of the last node of a cluster. A node rejoins when it starts again, so first"
        " stop whatever would restart it, such as systemd or Kubernetes.",
        epilog="example: kvgossip leave --url http://127.0.0.1:7710",
    )
    add_url(parser)
    parser.set_defaults(run=run)


def run(arguments: argparse.Namespace) -> ExitCode:
    from kvgossip.cli.client.client import Client
    from kvgossip.cli.terminal.output import escape, note

    reply = Client(arguments.url).request("POST", "/v1/cluster/leave").check(202)
    answer = reply.json()
    name, count = escape(str(answer["leaving"])), answer.get("unreplicated")  # older releases do not count
    if isinstance(count, int) and count:
        print(f"{name} is leaving with {counted(count, 'unreplicated write')}")
        raise CommandError(
            f"no remaining node acknowledged all writes of {name} in time: keep its data directory, and"
            " start it again when its peers are back",
            ExitCode.SPREADING,
        )
    print(f"{name} is leaving")
    if answer.get("is_last"):
        note(f"{name} is the last node, so it could not hand its data over: keep its data directory")
    return ExitCode.OK
