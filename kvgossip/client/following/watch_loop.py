# Generated from async_watch_loop.py by scripts/generate_sync.py.
# Do not edit: change the source, and run `make generate`.
"""The reconnect loop of every watch: when a stream ends or breaks, the next one resumes it on any node.

A ``Subscription`` converts each event to a list of items, which is empty for a heartbeat.
"""

import time
from collections.abc import Generator
from typing import Any

from kvgossip.client.errors import AccessDeniedError, RequestError
from kvgossip.client.following.node_search import BackgroundSearch
from kvgossip.client.following.subscription import (
    Connected,
    Interrupted,
    ReconnectPolicy,
    Subscription,
)
from kvgossip.client.http.pool import ConnectionPool


def read_forever[T](
    pool: ConnectionPool, subscription: Subscription[T], reconnect_policy: ReconnectPolicy
) -> Generator[Connected | list[T] | Interrupted]:
    """For one stream after another, yield ``Connected``, the items of each event, and ``Interrupted``.

    After ``Interrupted``, the caller either gives up or sleeps for ``reconnect_policy.next_delay_s``. A move
    that the search has found is no interruption, and neither is a new token or credentials file:
    ``Connected`` follows at once.
    """
    while True:
        failure = search = account_token = None
        is_outdated, file = False, pool.credentials.current_file()
        try:
            response = pool.send(subscription.request())
            if response.stream is None:
                raise response.error()
            account_token = pool.credentials.token
            reconnect_policy.on_connected()
            subscription.handle_response(pool.node_order.first, response)
            if _leave_if_unhealthy(pool, subscription, response.stream):
                yield Interrupted(None)
                continue
            search = BackgroundSearch(pool, subscription, response.stream)
            search.start()
            if search.move is None:
                yield Connected(response.stream)
            for line in response.stream:
                pool.node_order.refresh()
                is_outdated = pool.credentials.file is not file  # the node may no longer be trusted
                if is_outdated:
                    response.stream.close()
                if is_outdated or search.move is not None:
                    break
                event_count = subscription.event_count
                items = subscription.handle_line(line)
                if subscription.has_ended:
                    break
                search.update()
                # The count is unchanged if the line was ignored, for example because it was truncated.
                if subscription.event_count != event_count:
                    yield items
                if _leave_if_unhealthy(pool, subscription, response.stream):
                    break
        except RequestError as error:
            is_revoked = account_token is not None and isinstance(error, AccessDeniedError)
            if is_revoked and pool.credentials.refresh_token(account_token):
                continue
            failure = error
        finally:
            if search is not None:
                search.stop()
        if is_outdated:
            continue
        for event in search.revivals() if search is not None else ():
            yield subscription.handle_line(event)
        if search is None or not search.finish():
            yield Interrupted(failure)


def watch[T](pool: ConnectionPool, subscription: Subscription[T]) -> Generator[T]:
    """Yield the items. Raises ``RequestError`` if the first request fails, and retries forever after that."""
    reconnect_policy = ReconnectPolicy(pool.node_order)
    for step in read_forever(pool, subscription, reconnect_policy):
        if isinstance(step, list):
            yield from step
        elif isinstance(step, Interrupted):
            if step.error is not None and not reconnect_policy.has_connected:
                raise step.error
            time.sleep(reconnect_policy.next_delay_s(subscription, step.error))


def _leave_if_unhealthy[T](pool: ConnectionPool, subscription: Subscription[T], stream: Any) -> bool:
    """Close the stream, and return True, if its node is unhealthy and another one is better."""
    if not subscription.is_health_check_due:
        return False
    is_leaving = True  # a search that is canceled must not leak the stream either
    try:
        is_leaving = pool.run_attempts(subscription.leave_unhealthy_node(pool.node_order, pool.timeout_s))
    finally:
        if is_leaving:
            stream.close()
    return is_leaving
