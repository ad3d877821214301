"""The reconnect loop of every watch: when a stream ends or breaks, the next one resumes it on any node."""

import asyncio
from collections.abc import AsyncGenerator
from typing import TypeVar

from kvgossip.client.errors import RequestError
from kvgossip.client.following.reconnect_policy import Connected, Interrupted, Reconnecting
from kvgossip.client.following.subscription import Subscription
from kvgossip.client.http.async_pool import AsyncAsker

T = TypeVar("T")


async def read_forever(
    asker: AsyncAsker, subscription: Subscription[T], reconnecting: Reconnecting
) -> AsyncGenerator[Connected | list[T] | Interrupted, None]:
    """For one stream after another, yield ``Connected``, the items of each event, and ``Interrupted``.

    After ``Interrupted``, the caller either gives up or waits for ``reconnecting.pause_s``.
    """
    while True:
        broken = None
        try:
            reply = await asker.ask(subscription.request())
            if reply.stream is None:
                raise reply.error()
            reconnecting.connected()
            yield Connected(reply.stream)
            async for line in reply.stream:
                event_count = subscription.event_count
                items = subscription.take(line)
                if subscription.has_ended:
                    break
                if subscription.event_count != event_count:
                    yield items
        except RequestError as error:
            broken = error
        yield Interrupted(broken)


async def watch(asker: AsyncAsker, subscription: Subscription[T]) -> AsyncGenerator[T, None]:
    """Yield the items. Raises ``RequestError`` if the first request fails, and retries forever after that."""
    reconnecting = Reconnecting(asker.turn)
    async for step in read_forever(asker, subscription, reconnecting):
        if isinstance(step, list):
            for item in step:
                yield item
        elif isinstance(step, Interrupted):
            if step.error is not None and not reconnecting.has_worked:
                raise step.error
            await asyncio.sleep(reconnecting.pause_s(subscription, step.error))
