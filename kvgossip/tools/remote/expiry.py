"""Computes remaining TTLs by the node's clock, which may differ from the local one."""

from time import time

from kvgossip.terminal.exit_code import CommandError
from kvgossip.tools.remote.client import Client


def node_time_ms(client: Client) -> int:
    """Return the wall-clock time that the node uses to expire values.

    The ``Date`` header has a resolution of one second. The local clock supplies the milliseconds if it falls
    within that second.

    A node whose system clock disagrees with the majority applies an offset to it, and reports that offset in
    ``Kv-Clock-Correction``.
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
