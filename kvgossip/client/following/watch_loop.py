# Generated from async_watch_loop.py by scripts/generate_sync.py.
# Do not edit: change the source, and run `make generate`.
"""The reconnect loop of every watch: when a stream ends or breaks, the next one resumes it on any node."""

import time
from collections.abc import Generator
from typing import TypeVar

from kvgossip.client.errors import RequestError
from kvgossip.client.following.reconnect_policy import Connected, Interrupted, Reconnecting
from kvgossip.client.following.subscription import Subscription
from kvgossip.client.http.pool import Asker

T = TypeVar("T")


def read_forever(
    asker: Asker, subscription: Subscription[T], reconnecting: Reconnecting
) -> Generator[Connected | list[T] | Interrupted, None, None]:
    """For one stream after another, yield ``Connected``, the items of each event, and ``Interrupted``.

    After ``Interrupted``, the caller either gives up or waits for ``reconnecting.pause_s``.
    """
    while True:
        broken = None
        try:
            reply = asker.ask(subscription.request())
            if reply.stream is None:
                raise reply.error()
            reconnecting.connected()
            yield Connected(reply.stream)
            for line in reply.stream:
                event_count = subscription.event_count
                items = subscription.take(line)
                if subscription.has_ended:
                    break
                if subscription.event_count != event_count:
                    yield items
        except RequestError as error:
            broken = error
        yield Interrupted(broken)


def watch(asker: Asker, subscription: Subscription[T]) -> Generator[T, None, None]:
    """Yield the items. Raises ``RequestError`` if the first request fails, and retries forever after that."""
    reconnecting = Reconnecting(asker.turn)
    for step in read_forever(asker, subscription, reconnecting):
        if isinstance(step, list):
            yield from step
        elif isinstance(step, Interrupted):
            if step.error is not None and not reconnecting.has_worked:
                raise step.error
            time.sleep(reconnecting.pause_s(subscription, step.error))
