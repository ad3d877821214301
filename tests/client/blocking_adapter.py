"""A blocking interface to ``AsyncClient``, so that one test serves both clients."""

import asyncio
import inspect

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


def values_of(flags):
    inner = getattr(flags, "inner", flags)
    return dict(inner)


def collections(kv, name):
    if isinstance(kv, BlockingAdapter):
        return [BlockingAdapter(named[name], kv.loop) for named in (kv.inner.sets, kv.inner.maps)]
    return [kv.sets[name], kv.maps[name]]
