"""Reads ``/readyz`` for commands, which use a node that is catching up like a ready one."""

from kvgossip.client.http.failover import is_catching_up
from kvgossip.terminal.output import print_note
from kvgossip.tools.remote.client import Client
from kvgossip.tools.remote.reply import Reply


def is_serving(reply: Reply) -> bool:
    return reply.status == 200 or is_catching_up(reply)


def read_warnings(reply: Reply) -> list[str]:
    """Return the node's warnings. Raises ``CommandError`` unless it ``is_serving``."""
    if is_catching_up(reply):
        return list(reply.json().get("warnings", ()))
    return reply.check(200).body.decode(errors="replace").splitlines()[1:]


def prefer_ready_node(client: Client) -> None:
    """Fail over to a ready node, or warn if the client stays with one that is catching up.

    Raises ``CommandError`` if no node responds.
    """
    if is_catching_up(client.probe_readiness()):
        print_note(f"warning: {client.url} is catching up, so it may lack recent writes and deletes")
