"""Fixtures that run each test with both ``Client`` and ``AsyncClient``, through one blocking interface."""

import asyncio
import inspect
import threading
from collections.abc import Iterator

import pytest

import kvgossip
from tests.api.server import RunningServer, memory_node, serving
from tests.waiting import DEADLINE_S


class BlockingAdapter:
    """Wraps an ``asyncio`` object, so that its methods block until their results are ready."""

    def __init__(self, inner, loop):
        self.inner = inner
        self.loop = loop

    def _wait(self, awaitable):
        return asyncio.run_coroutine_threadsafe(awaitable, self.loop).result(DEADLINE_S)

    def _to_blocking(self, result):
        if inspect.isawaitable(result):
            result = self._wait(result)
        if hasattr(result, "__aiter__"):
            return self._items(result)
        return BlockingAdapter(result, self.loop) if type(result).__name__.startswith("Async") else result

    def _items(self, stream):
        stream = stream.__aiter__()
        sentinel = object()
        while (item := self._wait(_next(stream, sentinel))) is not sentinel:
            yield item

    def __getattr__(self, name):
        attribute = getattr(self.inner, name)
        if not callable(attribute):
            return self._to_blocking(attribute)
        return lambda *args, **kwargs: self._to_blocking(attribute(*args, **kwargs))

    def __enter__(self):
        self._wait(self.inner.__aenter__())
        return self

    def __exit__(self, *_):
        self._wait(self.inner.__aexit__(None, None, None))


async def _next(stream, sentinel):
    return await anext(stream, sentinel)


@pytest.fixture(scope="module")
def server() -> Iterator[RunningServer]:
    with serving(memory_node()) as server:
        yield server


@pytest.fixture(scope="module")
def loop():
    loop = asyncio.new_event_loop()
    thread = threading.Thread(target=loop.run_forever, daemon=True)
    thread.start()
    yield loop
    loop.call_soon_threadsafe(loop.stop)
    thread.join(DEADLINE_S)
    loop.close()


@pytest.fixture(params=["Client", "AsyncClient"])
def connect(request, loop):
    """A factory for clients of the parametrized class, which are closed after the test."""
    clients = []

    def connect(*args, **kwargs):
        client_class = getattr(kvgossip, request.param)
        client = client_class(*args, **kwargs)
        clients.append(client if request.param == "Client" else BlockingAdapter(client, loop))
        return clients[-1]

    yield connect
    for client in clients:
        client.close()


@pytest.fixture
def kv(connect, server):
    return connect(f"http://127.0.0.1:{server.port}")
