"""A fork at any moment leaves a working child. Each program runs in a new process, with few modules loaded.

``tests/clients/servers`` has the same for real application servers.
"""

import socket
from textwrap import dedent

import pytest

from kvgossip import Client
from tests.api.server import memory_node, serving
from tests.client import programs
from tests.security.certificates import write_authority, write_certificate

PREAMBLE = """
import logging, socket, threading, types
os.register_at_fork(after_in_child=lambda: signal.alarm(50))  # a hung child must not outlive the test
fork_in_c = lambda fork=fork_in_c: fork() or signal.alarm(50)
"""
OPENFEATURE = """
from openfeature import _event_support, api
from openfeature.event import ProviderEvent
import kvgossip.openfeature
from kvgossip.openfeature import Flags

flags = api.get_client()

def status():
    return flags.get_provider_status().value

def check_ready():
    until(lambda: flags.get_boolean_value("ui", False) and status() == "READY", "the child has the flag")
"""


@pytest.fixture(scope="module", autouse=True)
def flag(server):
    with Client(f"http://127.0.0.1:{server.port}") as kv:
        kv.set("flags/ui", True)


@pytest.fixture(scope="module")
def encrypted(tmp_path_factory):
    directory = tmp_path_factory.mktemp("tls")
    with serving(memory_node(tls_cert=write_certificate(directory / "node.pem"))) as server:
        yield server.port, str(write_authority(directory))


@pytest.fixture
def dead_port():
    with socket.socket() as unused:
        unused.bind(("127.0.0.1", 0))
        yield unused.getsockname()[1]


def run(server, *parts, **constants):
    definitions = "".join(f"{name} = {value!r}\n" for name, value in constants.items())
    programs.run(server, PREAMBLE + definitions + "".join(map(dedent, parts)))


@pytest.mark.slow
@pytest.mark.parametrize("host", ["127.0.0.1", "localhost"])
@pytest.mark.parametrize("scheme", ["http", "https"])
def test_no_background_thread_imports_a_module(server, encrypted, dead_port, scheme, host, tmp_path):
    """Each case runs in a fork of a process that has used no client, so none loads a module for another."""
    port, ca_file = encrypted if scheme == "https" else (server.port, None)
    program = """
        import _thread
        main_thread, imported, logged = _thread.get_ident(), [], []

        def note_import(name, *_):
            if _thread.get_ident() != main_thread:
                imported.append(name)

        class Recorder(logging.Handler):
            def emit(self, record):
                logged.append(self.format(record))

        def follow(kv, is_up):
            keys = kv.follow("imports/", json=True, on_change=lambda *_: [][0], cache_file=FILE, wait=0)
            until(lambda: keys.age < 60 if is_up else keys._last_error, "the follower has tried the node")
            if is_up:
                kv.set("imports/a", str(os.getpid()).encode("utf-16"))
                until(lambda: keys.get("a") == os.getpid() and "IndexError" in str(logged), "it has logged")
            keys.close()

        def provider(kv, is_up):
            kvgossip.openfeature.TIMEOUT_S = 50 if is_up else 0
            api.add_handler(ProviderEvent.PROVIDER_READY, logged.append)
            api.set_provider(Flags(kv))
            until(lambda: status() == ("READY" if is_up else "ERROR"), "the start has ended")
            until(lambda: logged if is_up else flags.provider._flags.is_interrupted, "it has tried the node")

        def keep_alive(kv, _):
            with kv.keep_alive(f"alive/{os.getpid()}", "up", ttl=1):
                kv.close()
                from kvgossip.client.http.transport import Transport

                def time_out(*_):
                    logged.append("request")
                    raise TimeoutError

                round_trip, Transport.round_trip = Transport.round_trip, time_out
                until(lambda: logged.count("request") > 1, "a renewal has failed")
                Transport.round_trip = round_trip

        def lookup(kv, _):
            asyncio.run(AsyncClient(kv_url, ca_file=CA_FILE).get("a"))

        def check(use, is_up):
            sys.meta_path.insert(0, types.SimpleNamespace(find_spec=note_import))
            logging.getLogger("kvgossip").addHandler(Recorder())
            use(Client(kv_url, ca_file=CA_FILE), is_up)
            assert not imported, (use, is_up, imported)

        for kv_url, uses in (DOWN, [follow, provider]), (UP, [follow, provider, keep_alive, lookup]):
            for use in uses:
                for name in "ctypes", "tempfile", "ast":  # the preamble has loaded these
                    sys.modules.pop(name, None)
                assert in_child(lambda: check(use, kv_url == UP))()
    """
    up, down = f"{scheme}://{host}:{port}", f"{scheme}://user:password@{host}:{dead_port}"
    run(server, OPENFEATURE, program, UP=up, DOWN=down, CA_FILE=ca_file, FILE=str(tmp_path / "cache"))


@pytest.mark.slow
@pytest.mark.parametrize("holder", ["resolver", "context", "handshake", "record", "log", "on_change"])
def test_a_fork_waits_for_a_thread_that_holds_the_lock_of_a_library(server, encrypted, holder):
    """The thread keeps a lock until a fork has begun. If the fork does not wait, the child inherits it."""
    program = """
        import ssl
        from kvgossip.client import fork_guard
        fork_guard.BLOCK_TIMEOUT_S = 50
        lock, is_forking, main_thread = threading.Lock(), threading.Event(), threading.get_ident()

        def holding_lock(function):
            def call(*arguments, **keywords):
                if threading.get_ident() != main_thread:
                    with lock:
                        is_forking.wait()
                return function(*arguments, **keywords)
            return call

        # The lock is released only if the fork waits.
        fork_guard.sleep = lambda duration_s: (is_forking.set(), time.sleep(duration_s))
        handler, callbacks = logging.Handler(), types.SimpleNamespace(on_change=lambda *_: None)
        handler.emit = lambda record: None
        logging.getLogger("kvgossip").addHandler(handler)
        owner, name = {
            "resolver": (socket, "getaddrinfo"),
            "context": (ssl, "create_default_context"),
            "handshake": (ssl.SSLSocket, "do_handshake"),
            "record": (ssl.SSLSocket, "recv"),
            "log": (handler, "emit"),
            "on_change": (callbacks, "on_change"),
        }[HOLDER]
        setattr(owner, name, holding_lock(getattr(owner, name)))
        url = f"https://localhost:{PORT}"
        Client(url.replace("localhost", "127.0.0.1"), ca_file=CA_FILE).set("locks/a", "not JSON")
        keys = Client(url, ca_file=CA_FILE).follow("locks/", json=True, on_change=callbacks.on_change, wait=0)
        until(lock.locked, "the thread has the lock")

        def check():
            assert lock.acquire(timeout=20), "the child has inherited the lock"
            lock.release()
            until(lambda: "a" in keys, "the child follows the keys")

        assert in_child(check)()
    """
    run(server, program, HOLDER=holder, PORT=encrypted[0], CA_FILE=encrypted[1])


def test_a_callback_may_fork(server):
    program = """
        from kvgossip.client import fork_guard
        fork_guard.BLOCK_TIMEOUT_S = 1_000
        parent, results = os.getpid(), []

        def fork_once(*_):
            if os.getpid() == parent:
                results.append(in_child(lambda: Client(URL).get("flags/ui"))())

        keys = Client(URL).follow("flags/", on_change=fork_once)
        assert results == [True]
    """
    run(server, program)


@pytest.mark.slow
@pytest.mark.parametrize("fork", ["os.fork", "fork_in_c"])
def test_a_child_finishes_the_start_of_the_provider_from_any_point(server, fork):
    """The SDK's thread stops before ``initialize``, inside it, and after it with the SDK's locks held."""
    program = f"""
        from kvgossip.client.entry_follower import EntryFollower
        sys.setswitchinterval(100)  # a child that is forked in C hangs if a thread has asked for the GIL
        has_stopped, events = threading.Event(), []

        def stop(*_):
            if not has_stopped.is_set():
                has_stopped.set()
                threading.Event().wait()

        def stop_with_locks(*_):
            with api.provider_registry._lock, _event_support._global_lock, _event_support._client_lock:
                stop()

        def check_child():
            check_ready()
            until(lambda: events == ["READY"], "the handler runs once")

        def check(point):
            _event_support._event_executor.submit(int).result()  # it now has an idle thread
            initialize, wait = Flags.initialize, EntryFollower.wait
            if point == "inside":
                EntryFollower.wait = lambda *arguments: (stop(), wait(*arguments))
            elif point == "before":
                Flags.initialize = stop
            else:
                is_set = threading.Event()
                Flags.initialize = lambda *args: (initialize(*args), is_set.wait(), stop_with_locks())
            threads = set(threading.enumerate())
            api.set_provider(Flags(Client(URL)))
            api.add_handler(ProviderEvent.PROVIDER_READY, lambda _: events.append("READY"))
            until(lambda: len(set(threading.enumerate()) - threads) == 1, "the old provider is shut down")
            if point == "after":
                is_set.set()
            has_stopped.wait()
            assert status() == "NOT_READY"
            until(lambda: point == "before" or flags.provider._flags.age < 60, "the reader is idle")
            assert in_child(check_child, {fork})()

        for point in "before", "inside", "after":
            assert in_child(lambda: check(point))(), point
    """
    run(server, OPENFEATURE, program)


@pytest.mark.slow
@pytest.mark.parametrize("has_cache_file", [False, True])
def test_a_child_reports_a_node_that_is_down_and_recovers(server, dead_port, has_cache_file, tmp_path):
    program = """
        from kvgossip.client.http import transport
        if FILE:
            Client(URL).follow("flags/", cache_file=FILE).close()
        open_socket = transport._open_socket
        transport._open_socket = lambda host, _, timeout_s: open_socket(host, DEAD_PORT, timeout_s)
        Flags.initialize = lambda *_: threading.Event().wait()
        kvgossip.openfeature.TIMEOUT_S = 0
        api.set_provider(Flags(Client(URL), cache_file=FILE))

        def check():
            until(lambda: status() == ("STALE" if FILE else "ERROR"), "the child reports the outage")
            assert flags.get_boolean_value("ui", False) is bool(FILE)
            transport._open_socket = open_socket
            check_ready()

        assert in_child(check)()
    """
    run(
        server,
        OPENFEATURE,
        program,
        DEAD_PORT=dead_port,
        FILE=str(tmp_path / "f") if has_cache_file else None,
    )


def test_in_uwsgis_loader_set_provider_does_nothing_and_waiting_still_loads_the_flags(server):
    program = """
        uwsgi = sys.modules["uwsgi"] = types.SimpleNamespace(worker_id=int, mule_id=int)
        events, connections = [], []
        sys.addaudithook(lambda event, _: event == "socket.connect" and connections.append(event))
        api.add_handler(ProviderEvent.PROVIDER_ERROR, events.append)
        api.set_provider(Flags(Client(URL)))
        until(lambda: threading.active_count() == 1, "the SDK's threads have ended")
        assert (status(), events, connections) == ("NOT_READY", [], [])

        def work(has_hook):
            uwsgi.worker_id = lambda: 1
            kvgossip.openfeature.RESUME_TIMEOUT_S = 50
            if has_hook:
                uwsgi.post_fork_hook()
                until(lambda: status() == "READY", "it is ready without an evaluation")
            assert flags.get_boolean_value("ui", False)

        assert in_child(lambda: work(True), fork_in_c)() and in_child(lambda: work(False), fork_in_c)()
        api.set_provider_and_wait(Flags(Client(URL)))
        assert flags.get_boolean_value("ui", False)
    """
    run(server, OPENFEATURE, program)


def test_a_provider_that_was_shut_down_does_not_start_in_a_child(server):
    program = """
        provider = Flags(Client(URL))
        api.set_provider_and_wait(provider)
        api.shutdown()

        def check():
            assert (provider._flags, flags.get_boolean_value("ui", False)) == (None, False)

        assert in_child(check)()
    """
    run(server, OPENFEATURE, program)


def test_a_child_can_close_an_async_follower_that_was_saving(server, tmp_path):
    program = """
        keys = AsyncClient(URL).follow("flags/", cache_file=FILE)
        asyncio.new_event_loop().run_until_complete(keys.__aenter__())
        with keys._save_lock:
            assert in_child(lambda: asyncio.run(keys.close()))()
    """
    run(server, program, FILE=str(tmp_path / "cache"))
