"""Both clients by one name: what is awaited of ``AsyncClient`` is called here as of ``Client``."""

import asyncio
import inspect
import threading
from collections.abc import Iterator

import pytest

import kvgossip
from tests.api.server import Served, memory_node, serving

TIMEOUT_S = 30.0


class Blocking:
    """An object of ``asyncio`` whose methods wait for their results."""

    def __init__(self, inner, loop):
        self.inner = inner
        self.loop = loop

    def _wait(self, awaited):
        return asyncio.run_coroutine_threadsafe(awaited, self.loop).result(TIMEOUT_S)

    def _shown(self, result):
        if inspect.isawaitable(result):
            result = self._wait(result)
        if hasattr(result, "__aiter__"):
            return self._items(result)
        return Blocking(result, self.loop) if type(result).__name__.startswith("Async") else result

    def _items(self, stream):
        stream = stream.__aiter__()
        end = object()
        while (item := self._wait(_next(stream, end))) is not end:
            yield item

    def __getattr__(self, name):
        found = getattr(self.inner, name)
        if not callable(found):
            return self._shown(found)
        return lambda *args, **named: self._shown(found(*args, **named))

    def __enter__(self):
        self._wait(self.inner.__aenter__())
        return self

    def __exit__(self, *_):
        self._wait(self.inner.__aexit__(None, None, None))


async def _next(stream, end):
    return await anext(stream, end)


@pytest.fixture(scope="module")
def served() -> Iterator[Served]:
    with serving(memory_node()) as served:
        yield served


@pytest.fixture(scope="module")
def loop():
    loop = asyncio.new_event_loop()
    thread = threading.Thread(target=loop.run_forever, daemon=True)
    thread.start()
    yield loop
    loop.call_soon_threadsafe(loop.stop)
    thread.join(TIMEOUT_S)
    loop.close()


@pytest.fixture(params=["Client", "AsyncClient"])
def connect(request, loop):
    """Makes a client of either kind."""
    made = []

    def connect(*args, **named):
        kind = getattr(kvgossip, request.param)
        client = kind(*args, **named)
        made.append(client if request.param == "Client" else Blocking(client, loop))
        return made[-1]

    yield connect
    for client in made:
        client.close()


@pytest.fixture
def kv(connect, served):
    return connect(f"http://127.0.0.1:{served.port}")
