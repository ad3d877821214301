"""Tests that every background activity outlives a passing error, and says that it had one."""

import asyncio
import errno
import io
import json
import logging
import os
import socket
import subprocess
import sys
import traceback
from collections.abc import AsyncIterator, Awaitable, Callable
from contextlib import AsyncExitStack, ExitStack, asynccontextmanager
from dataclasses import replace
from pathlib import Path
from typing import Any

import pytest

from kvgossip.api.server import start_api
from kvgossip.model.causality.dot import Dot
from kvgossip.model.crdt.value import Value
from kvgossip.replica.health.lag.meter import LagMeter
from kvgossip.replica.interface.results import Written
from kvgossip.resp.server import start_redis
from kvgossip.runtime.event_loop import run
from kvgossip.runtime.health import assess
from kvgossip.runtime.node import Node
from kvgossip.runtime.telemetry import resource_usage
from kvgossip.runtime.telemetry.log import Log, LogHandler
from kvgossip.store.sqlite.store import SqliteStore
from tests.runtime.nodes import FAST_TUNING, kv, loopback_settings
from tests.security.certificates import write_certificate
from tests.suites import cases
from tests.waiting import DEADLINE_S, until, until_async

INTERVALS = (
    "asyncio.constants.ACCEPT_RETRY_DELAY",
    "kvgossip.runtime.activities.RESTART_DELAY_S",
    "kvgossip.runtime.activities.STABLE_S",
    "kvgossip.runtime.telemetry.log.RETRY_S",
    "kvgossip.runtime.telemetry.replica_reporter._FLUSH_S",
    "kvgossip.security.auth.authenticator.DEBOUNCE_S",
    "kvgossip.security.auth.authenticator.POLL_INTERVAL_S",
    "kvgossip.security.tls.acceptor.ACCEPT_BACKOFF_S",
    "kvgossip.security.tls.contexts.POLL_INTERVAL_S",
)


class Trial:
    """One node, and the error to inject into it."""

    node: Node

    def __init__(self, directory: Path, patch: pytest.MonkeyPatch, code: int) -> None:
        self.directory, self.patch = directory, patch
        self.code, self.reason = code, os.strerror(code)
        self.stack = AsyncExitStack()
        self.injected_count = 0
        self.lines = io.StringIO()
        self.log = Log(node="n1", cluster="test", stream=self.lines)
        for name in INTERVALS:
            patch.setattr(name, 0.01)

    @asynccontextmanager
    async def running(self) -> AsyncIterator[None]:
        handler = LogHandler(self.log)
        logging.getLogger().addHandler(handler)
        try:
            async with self.stack:
                yield
        finally:
            logging.getLogger().removeHandler(handler)
            self.log.close()

    async def start(self, **settings: Any) -> Node:
        tuning = replace(FAST_TUNING, vitals_interval_ms=100, seed_interval_ms=100)
        self.node = Node(
            loopback_settings("n1", cluster="test", **{"tuning": tuning} | settings), log=self.log
        )
        await self.node.start()
        self.stack.push_async_callback(self.node.stop)
        return self.node

    async def serve(self, start: Callable[[Node, socket.socket], Awaitable[Any]]) -> int:
        listening = socket.create_server(("127.0.0.1", 0))
        self.stack.push_async_callback((await start(self.node, listening)).close)
        return int(listening.getsockname()[1])

    async def ask(self, port: int, request: bytes, **options: Any) -> bytes:
        """Return the first line of the response."""
        reader, writer = await asyncio.open_connection("127.0.0.1", port, **options)
        try:
            writer.write(request)
            return await asyncio.wait_for(reader.readline(), DEADLINE_S)
        finally:
            writer.transport.abort()

    def fail_once(self, owner: object, name: str, when: Callable[..., bool] = lambda *_: True) -> None:
        original = getattr(owner, name)

        def failing(*args: Any, **kwargs: Any) -> Any:
            if not self.injected_count and when(*args):
                self.injected_count += 1
                raise OSError(self.code, self.reason)
            return original(*args, **kwargs)

        self.patch.setattr(owner, name, failing)

    async def logged(self, event: str, **fields: object) -> dict[str, Any]:
        def find() -> dict[str, Any] | None:
            lines = map(json.loads, self.lines.getvalue().splitlines())
            return next((line for line in lines if line.items() >= {"event": event, **fields}.items()), None)

        line = await until_async(find, f"{event} with {fields}")
        assert line is not None
        return line

    async def had_outage(self, activity: str) -> dict[str, Any]:
        assert self.reason in (await self.logged("activity-failed", activity=activity))["reason"]
        return await self.logged("activity-resumed", activity=activity)

    async def put(self) -> Dot:
        written = await self.node.put(kv("a"), Value(b"1"))
        assert isinstance(written, Written)
        return written.dot


async def logging_events(trial: Trial) -> None:
    node = await trial.start()
    trial.fail_once(trial.lines, "write", lambda line: "operator-acted" in line)
    node.note_act("leave", "ada")
    await trial.logged("operator-acted", account="ada")
    assert trial.reason in (await trial.logged("log-resumed", lost_lines=0))["reason"]


async def tracing(trial: Trial) -> None:
    path = trial.directory / "trace"
    node = await trial.start(trace=path)
    assert node._trace is not None
    trial.fail_once(node._trace._file, "write")
    dot = await trial.put()
    assert (await trial.had_outage("tracing"))["lost_lines"] == 0
    assert path.read_text().split()[::2].count(str(dot)) == 1


def accepting(port_name: str, *, has_tls: bool) -> Callable[[Trial], Awaitable[None]]:
    async def scenario(trial: Trial) -> None:
        certificate = write_certificate(trial.directory / "node.pem") if has_tls else None
        node = await trial.start(tls_cert=certificate, peer_tls_cert=certificate)
        if port_name == "peer":
            port = node.peer_bound.port
        else:
            port = await trial.serve(start_api if port_name == "http" else start_redis)
        trial.fail_once(socket.socket, "accept", lambda sock: sock.getsockname()[1] == port)
        request = b"PING\r\n" if port_name == "redis" else b"GET /livez HTTP/1.1\r\nHost: localhost\r\n\r\n"
        tls = {"ssl": node.client_tls.client_context} if node.client_tls else {}
        assert (await trial.ask(port, request, **tls)).startswith((b"+PONG", b"HTTP/1.1 "))
        assert trial.reason in str(await trial.logged("library", level="error"))

    scenario.__name__ = f"accepting_{port_name}_{'with_tls' if has_tls else 'on_asyncio'}"
    return scenario


async def reloading_a_certificate(trial: Trial) -> None:
    path = write_certificate(trial.directory / "node.pem")
    node = await trial.start(tls_cert=path)
    renewed = write_certificate(trial.directory / "new.pem")
    trial.fail_once(Path, "open", lambda opened, *_: opened == path)
    renewed.replace(path)
    refused = await trial.logged("certificate-refused")
    assert trial.reason in refused["reason"]
    await trial.logged("certificate-renewed", port=refused["port"])  # both ports read this file
    assert not node.refused_files()["certificate"]


async def starting_a_certificate_reload(trial: Trial) -> None:
    path = write_certificate(trial.directory / "node.pem")
    node = await trial.start(tls_cert=path)
    trial.fail_once(node.client_tls, "reload")
    write_certificate(trial.directory / "new.pem").replace(path)
    await trial.had_outage("reloading-client-certificate")
    await trial.logged("certificate-renewed", port="clients")


async def _add_account(trial: Trial, inject: Callable[[Path], None]) -> None:
    path, edited = trial.directory / "accounts", trial.directory / "edited"
    path.write_text("account ada\n")
    edited.write_text("account ada\naccount eve\n")
    await trial.start(accounts=path)
    inject(path)
    edited.replace(path)
    await trial.logged("accounts-changed", added="eve")


async def reloading_accounts(trial: Trial) -> None:
    await _add_account(trial, lambda path: trial.fail_once(Path, "open", lambda opened, *_: opened == path))
    assert trial.reason in (await trial.logged("accounts-refused"))["reason"]


async def starting_an_accounts_reload(trial: Trial) -> None:
    await _add_account(trial, lambda _: trial.fail_once(trial.node.accounts.authenticator, "_reload"))
    await trial.had_outage("reloading-accounts")


async def replicating_accounts(trial: Trial) -> None:
    node = await trial.start()
    trial.fail_once(node.accounts, "_publish_digest")
    node.accounts._has_work.set()
    await trial.had_outage("replicating-accounts")


async def resolving_names(trial: Trial) -> None:
    found = [(socket.AF_INET, socket.SOCK_STREAM, 0, "", ("127.0.0.1", 0))]
    lookups: list[str] = []
    original = socket.getaddrinfo

    def look_up(host: str, *args: Any, **kwargs: Any) -> Any:
        lookups.append(host)
        return found if host == "seed.test" else original(host, *args, **kwargs)

    trial.patch.setattr(socket, "getaddrinfo", look_up)
    seed = trial.stack.enter_context(socket.socket())
    seed.bind(("127.0.0.1", 0))  # it refuses connections
    node = await trial.start(seeds=(f"seed.test:{seed.getsockname()[1]}",))
    await until_async(lambda: "seed.test" in lookups)
    # The transport looks the name up as well, so the lookup to fail is chosen among those of the seeds.
    original_resolve = node._seeds._resolve

    async def resolve(endpoint: Any) -> bool:
        if not trial.injected_count and not node._resolver.is_resolving("seed.test"):
            trial.fail_once(socket, "getaddrinfo", lambda host, *_: host == "seed.test")
        return await original_resolve(endpoint)

    trial.patch.setattr(node._seeds, "_resolve", resolve)
    await trial.logged("seed-unresolved")
    await trial.logged("seed-resolved")


async def publishing_seeds(trial: Trial) -> None:
    node = await trial.start()
    trial.fail_once(node._require_engine(), "handle_seeds")
    assert "OSError" in (await trial.logged("activity-failed", activity="resolving-seeds"))["trace"]
    await trial.logged("activity-resumed", activity="resolving-seeds")


async def compacting(trial: Trial) -> None:
    node = await trial.start(data_dir=trial.directory / "data")
    trial.fail_once(SqliteStore, "compact")
    node.compactor.request()
    assert trial.reason in (await trial.logged("compaction-failed"))["reason"]
    node.compactor.request()
    await trial.logged("compacted")


async def measuring_disk_space(trial: Trial) -> None:
    node = await trial.start(data_dir=trial.directory / "data")
    trial.fail_once(resource_usage, "free_bytes")
    await trial.had_outage("measuring-disk-space")
    assert node.resource_meter.disk_free_bytes


async def measuring_memory(trial: Trial) -> None:
    trial.patch.setattr(resource_usage, "resident_bytes", lambda: 123)
    node = await trial.start()
    node.resource_meter.read()
    trial.fail_once(resource_usage, "resident_bytes")
    assert node.resource_meter.read().memory_bytes == 123


async def measuring_resources(trial: Trial) -> None:
    node = await trial.start()
    trial.fail_once(node.resource_meter, "measure_disk")
    await trial.had_outage("measuring-resources")


async def measuring_lag(trial: Trial) -> None:
    trial.patch.setattr("kvgossip.runtime.node.SAMPLE_INTERVAL_MS", 10)
    await trial.start()
    trial.fail_once(LagMeter, "sample")
    await trial.had_outage("measuring-lag")


async def watching_the_loop(trial: Trial) -> None:
    watchdog = (await trial.start())._watchdog
    trial.fail_once(traceback, "format_stack", lambda *args: len(args) == 2)
    assert trial.reason in watchdog._stack()
    assert "watching_the_loop" in watchdog._stack()


async def starting_lua(trial: Trial) -> None:
    await trial.start()
    port = await trial.serve(start_redis)
    trial.fail_once(subprocess, "Popen")
    assert trial.reason.encode() in await trial.ask(port, b'EVAL "return 1" 0\r\n')
    assert await trial.ask(port, b'EVAL "return 1" 0\r\n') == b":1\r\n"


SCENARIOS = (
    logging_events,
    tracing,
    *(accepting(port, has_tls=has_tls) for port in ("http", "redis", "peer") for has_tls in (False, True)),
    reloading_a_certificate,
    starting_a_certificate_reload,
    reloading_accounts,
    starting_an_accounts_reload,
    replicating_accounts,
    resolving_names,
    publishing_seeds,
    compacting,
    measuring_disk_space,
    measuring_memory,
    measuring_resources,
    measuring_lag,
    watching_the_loop,
    starting_lua,
)


@pytest.mark.slow
@cases("error", ["ENOSPC", "EMFILE", "EIO"], ci=1)
@pytest.mark.parametrize("scenario", SCENARIOS, ids=lambda scenario: scenario.__name__)
def test_an_activity_outlives_a_passing_error(
    scenario: Callable[[Trial], Awaitable[None]], error: str, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    async def main() -> None:
        trial = Trial(tmp_path, monkeypatch, getattr(errno, error))
        async with trial.running():
            await scenario(trial)
            assert trial.injected_count == 1
            await until_async(lambda: "activity-failing" not in assess(trial.node).problems)
            await trial.put()

    # uvloop accepts plaintext connections in C, where only a real shortage can make it fail (see below).
    (asyncio.run if scenario.__name__.endswith("on_asyncio") else run)(main())


@pytest.mark.slow
@pytest.mark.parametrize("activity", ["logging", "measuring-resources", "compacting"])
async def test_a_lasting_error_is_a_health_problem(
    activity: str, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    def fail(*_: object) -> None:
        raise OSError(errno.EIO, "Input/output error")

    trial = Trial(tmp_path, monkeypatch, errno.EIO)
    async with trial.running():
        node = await trial.start(data_dir=tmp_path / "data" if activity == "compacting" else None)

        def details() -> list[str]:
            node.compactor.request()  # which also logs a line
            return [found.detail for found in assess(node).findings if found.problem == "activity-failing"]

        owner, name = {
            "logging": (trial.lines, "write"),
            "measuring-resources": (node.resource_meter, "measure_disk"),
            "compacting": (SqliteStore, "compact"),
        }[activity]
        with monkeypatch.context() as patch:
            patch.setattr(owner, name, fail)
            cause = " ([Errno 5] Input/output error)" if activity == "logging" else ""
            assert (await until_async(details))[0].endswith(f": {activity}{cause}")
        await until_async(lambda: not details())


@pytest.mark.slow
def test_a_node_logs_that_clients_have_taken_all_its_descriptors(tmp_path: Path) -> None:
    log_path = tmp_path / "log"
    serve = [sys.executable, "-m", "kvgossip", "serve", "--data-dir", str(tmp_path / "data")]
    serve += ["--listen", "127.0.0.1:0", "--peer-listen", "127.0.0.1:0"]

    def logged(event: str) -> bool:
        return any(
            event in line and "accepting-connections" in line for line in log_path.read_text().split("\n")
        )

    with (
        log_path.open("w") as log,
        subprocess.Popen(
            ["sh", "-c", 'ulimit -n 256 && exec "$@"', "sh", *serve],
            stdout=subprocess.PIPE,
            stderr=log,
            text=True,
        ) as process,
    ):
        try:
            assert process.stdout is not None
            address = "127.0.0.1", int(process.stdout.readline().split("127.0.0.1:")[1].split(",")[0])
            with ExitStack() as clients:
                for _ in range(400):
                    clients.enter_context(socket.create_connection(address, DEADLINE_S))
                until(lambda: logged("activity-failed"))
            until(lambda: logged("activity-resumed"))

            def is_live() -> bool:
                with socket.create_connection(address, DEADLINE_S) as client:
                    client.sendall(b"GET /livez HTTP/1.1\r\nHost: localhost\r\n\r\n")
                    return client.recv(100).startswith(b"HTTP/1.1 200")

            until(is_live, ignoring=ConnectionError)
        finally:
            process.kill()
