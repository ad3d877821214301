"""Forks that bypass Python's hooks, signal handlers, and platforms without ``select.poll``.

``tests/clients/servers`` covers the same behavior under real application servers.
"""

import pytest

from tests.client.programs import run


def test_processes_forked_in_c_do_not_share_a_connection(server):
    run(
        server,
        """
        kv = Client(URL)
        for number in range(3):
            kv.set(f"own/{number}", number)

        def read(number):
            assert [kv.get(f"own/{number}") for _ in range(200)] == [number] * 200

        children = [in_child(lambda: read(number), fork_in_c) for number in (1, 2)]
        read(0)
        assert all(has_passed() for has_passed in children)
        """,
    )


def test_a_follower_starts_again_at_the_first_read_after_an_unannounced_fork(server):
    run(
        server,
        """
        kv = Client(URL)
        kv.set("unannounced/a", 1)
        keys = kv.follow("unannounced/")

        def follow():
            kv.set("unannounced/a", 2)
            until(lambda: keys["a"] == 2)
            keys.close()

        assert in_child(follow)()
        kv.set("unannounced/a", 3)
        until(lambda: keys["a"] == 3)  # the child has left the parent's stream alone
        """,
        before="import os; os.register_at_fork = lambda **_: None",
    )


@pytest.mark.slow
def test_a_watch_continues_on_its_own_connection_in_a_new_process(server):
    run(
        server,
        """
        kv = Client(URL)
        kv.set("shared/a", 1)
        changes = kv.watch("shared/")
        assert next(changes).value == 1

        def see_the_change():
            assert next(changes).value == 2

        has_passed = in_child(see_the_change, fork_in_c)
        kv.set("shared/a", 2)
        assert has_passed()
        see_the_change()
        """,
    )


def test_an_event_loop_that_outlives_a_fork_gets_new_connections(server):
    run(
        server,
        """
        kv, loop = AsyncClient(URL), asyncio.SelectorEventLoop(__import__("selectors").PollSelector())

        async def read(number):
            await kv.set(f"loop/{number}", number)
            assert [await kv.get(f"loop/{number}") for _ in range(100)] == [number] * 100

        def connections():
            return [one for idle in kv._pool._current_pool().idle.values() for one in idle]

        async def own_connections():
            return connections()

        loop.run_until_complete(read(0))
        assert loop.run_until_complete(own_connections())

        def use_new_connections():
            assert not loop.run_until_complete(own_connections())
            loop.run_until_complete(read(1))

        assert in_child(use_new_connections, fork_in_c)()
        loop.run_until_complete(read(0))
        """,
    )


@pytest.mark.slow
@pytest.mark.parametrize(
    "call", ["kv.get('a')", "kv.set('a', 1)", "kv.close()", "kv.follow('none/').close()"]
)
def test_a_signal_handler_may_use_the_client_at_any_line_of_it(server, call):
    run(
        server,
        f"""
        kv, seen = Client(URL), set()
        keys = kv.follow("signals/")

        def handle(*_):
            kv.set("signals/me", len(seen))
            assert kv.get("signals/me") == len(seen)
            keys.get("me")

        def at_each_line(frame, event, _):
            line = frame.f_code, frame.f_lineno
            if event == "line" and "kvgossip" in frame.f_code.co_filename and line not in seen:
                seen.add(line)
                signal.raise_signal(signal.SIGTERM)
            return at_each_line

        signal.signal(signal.SIGTERM, handle)
        sys.settrace(at_each_line)
        {call}
        sys.settrace(None)
        assert len(seen) > 5
        """,
    )


def test_the_client_needs_nothing_that_windows_lacks(server):
    run(
        server,
        """
        kv = Client(URL)
        kv.set("windows/a", 1)
        with kv.follow("windows/") as keys:
            assert keys["a"] == 1

        async def read_twice():
            async with AsyncClient(URL) as client:
                return [await client.get("windows/a") for _ in range(2)]

        assert asyncio.run(read_twice()) == [1, 1]
        """,
        before="""
        import asyncio, os, random, select, sys
        del select.poll, select.POLLIN, select.POLLOUT, os.register_at_fork
        sys.modules.update(dict.fromkeys(["fcntl", "grp", "pwd", "resource", "termios"]))
        """,
    )
