"""A client can be passed to another process, even after it has been used."""

import asyncio
import pickle

from kvgossip import AsyncClient, Client
from tests.api.server import url_of


def test_a_used_client_is_pickled_with_its_session(server):
    with Client(url_of(server)) as kv:
        kv.set("pickled", 1)
        context = kv._pool.credentials.tls_context  # as after a request over HTTPS
        with pickle.loads(pickle.dumps(kv)) as copied:
            assert copied.session == kv.session != ""
            assert copied.get("pickled") == kv.get("pickled") == 1
        assert kv._pool.credentials.tls_context is context


def test_a_used_async_client_is_pickled_with_its_session(server):
    async def main():
        async with AsyncClient(url_of(server)) as kv:
            await kv.set("pickled", 2)
            context = kv._pool.credentials.tls_context
            async with pickle.loads(pickle.dumps(kv)) as copied:
                assert copied.session == kv.session != ""
                assert await copied.get("pickled") == await kv.get("pickled") == 2
            assert kv._pool.credentials.tls_context is context

    asyncio.run(main())
