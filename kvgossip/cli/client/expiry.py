"""The time by which a node lets values expire, and how long a value has left there."""

from time import time

from kvgossip.cli.client.client import Client
from kvgossip.cli.terminal.exit_code import CommandError


def node_time_ms(client: Client) -> int:
    """The time by which the node lets values expire.

    The node tells it in whole seconds. If the clock of this machine agrees with it, that one is finer.
    """
    from email.utils import parsedate_to_datetime  # slow to import, and few writes need it

    headers = client.request("GET", "/livez").headers
    second_ms = int(parsedate_to_datetime(headers["Date"]).timestamp()) * 1_000
    node_ms = min(max(int(time() * 1_000), second_ms), second_ms + 999)
    return node_ms + int(headers.get("Kv-Clock-Correction", 0))


def remaining_ttl_ms(client: Client, expires_ms: int) -> int:
    """The time until ``expires_ms``, for a PUT. Raises ``CommandError`` if that has passed."""
    remaining_ms = expires_ms - node_time_ms(client)
    if remaining_ms <= 0:
        raise CommandError("the value has expired since it was read; write it with a new --ttl")
    return remaining_ms
