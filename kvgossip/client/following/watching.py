# Generated from async_watching.py by scripts/generate_sync.py.
# Do not edit: change the source, and run `make generate`.
"""The changes of some keys, without an end: a node that stops or breaks off is followed by the next one."""

import time
from collections.abc import Generator

from kvgossip.client.asking.asker import Asker
from kvgossip.client.entry import Change
from kvgossip.client.errors import RequestError
from kvgossip.client.following.mirror import Mirror
from kvgossip.client.following.reconnecting import Reconnecting


def watch(asker: Asker, prefix: str, *, only_new: bool) -> Generator[Change, None, None]:
    """Raises ``RequestError`` if the first request fails. After that it retries for ever."""
    mirror, reconnecting = Mirror(prefix), Reconnecting(asker.turn)
    while True:
        broken = None
        try:
            reply = asker.ask(mirror.request())
            if reply.stream is None:
                raise reply.error()
            reconnecting.connected()
            for line in reply.stream:
                is_new = mirror.is_present or not only_new
                for change in mirror.take(line):
                    if is_new:
                        yield change
        except RequestError as error:
            if not reconnecting.has_worked:
                raise
            broken = error
        time.sleep(reconnecting.pause_s(mirror, broken))
