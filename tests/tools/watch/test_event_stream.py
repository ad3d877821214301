"""The events of a watch, also when nodes stop or freeze, and when a proxy misbehaves."""

import json
import signal
import sys
from collections.abc import Iterator
from contextlib import contextmanager
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from itertools import islice
from pathlib import Path
from queue import SimpleQueue
from threading import Event, Thread

import pytest

from kvgossip.client.following import subscription
from kvgossip.terminal.exit_code import CommandError
from kvgossip.tools.remote.client import Client
from kvgossip.tools.remote.nodes import Nodes
from kvgossip.tools.watch import event_stream
from kvgossip.tools.watch.event_stream import follow
from tests.cli.commands import Captured
from tests.cli.processes import command, read_until, signal_and_wait
from tests.suites import cases
from tests.waiting import DEADLINE_S


def response(status: int, body: str = "", content_type: str = "text/html") -> bytes:
    return f"HTTP/1.1 {status} X\r\nContent-Type: {content_type}\r\nConnection: close\r\n\r\n{body}".encode()


def stream(*events: dict[str, str]) -> bytes:
    return response(200, "".join(f"{json.dumps(event)}\n" for event in events), "application/x-ndjson")


def problem(status: int, detail: str = "no") -> bytes:
    body = {"type": "/problems/x", "title": "Rejected", "status": status, "detail": detail}
    return response(status, json.dumps(body), "application/problem+json")


def present(token: str) -> dict[str, str]:
    return {"event": "present", "token": token}


def put(value: str) -> dict[str, str]:
    return {"event": "put", "key": "a/X", "value": value, "token": value}


END = {"event": "end", "reason": "stopping"}


class ScriptedServer(ThreadingHTTPServer):
    """Sends the responses that a test has queued, and is frozen while there is none."""

    def __init__(self) -> None:
        super().__init__(("127.0.0.1", 0), _Handler)
        self.url = f"http://127.0.0.1:{self.server_port}"
        self.responses: SimpleQueue[bytes] = SimpleQueue()
        self.readiness = "ok\n"
        """The body of ``/readyz``, which is not part of the script."""
        self.targets: list[str] = []
        self.credentials: list[str | None] = []
        self.got_request = Event()


class _Handler(BaseHTTPRequestHandler):
    server: ScriptedServer

    def do_GET(self) -> None:
        if self.path == "/readyz":
            self.wfile.write(response(200, self.server.readiness, "text/plain"))
            return
        self.server.targets.append(self.path)
        self.server.credentials.append(self.headers["Authorization"])
        self.server.got_request.set()
        self.wfile.write(self.server.responses.get())


@contextmanager
def scripted(*responses: bytes) -> Iterator[ScriptedServer]:
    with ScriptedServer() as server:
        for item in responses:
            server.responses.put(item)
        Thread(target=server.serve_forever, args=(0.01,), daemon=True).start()
        try:
            yield server
        finally:
            server.shutdown()


def kinds(client: Client, count: int, *, only_new: bool = False) -> list[str]:
    return [event["event"] for event in islice(follow(client, "/x?watch", only_new=only_new), count)]


@pytest.fixture(autouse=True)
def without_pauses(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(subscription, "DELAY_S_MAX", 0.0)


def test_only_new_applies_only_to_the_first_connection(capsys: Captured) -> None:
    with scripted(stream(present("1"), END), stream({"event": "mark", "token": "2"})) as node:
        assert kinds(Client(node.url), 2, only_new=True) == ["present", "mark"]
    assert node.targets == ["/x?watch&only-new", "/x?watch&token=1"]
    assert capsys.readouterr().err == ""


def test_reconnect_without_a_token_resends_all_keys() -> None:
    with scripted(stream({"event": "put", "key": "a"}), response(500), stream(present("1"))) as node:
        assert kinds(Client(node.url), 3, only_new=True) == ["put", "reset", "present"]
    assert node.targets == ["/x?watch&only-new", "/x?watch", "/x?watch"]


FAULTS = {
    **{f"proxy-{status}": response(status) for status in (302, 401, 403, 404, 429, 500, 502)},
    **{f"node-{status}": problem(status) for status in (401, 403, 404, 500, 503)},
    "forbidden": stream({"event": "end", "reason": "forbidden"}),
    "html": response(200, "<html>Sign in</html>\n"),
    "other-json": response(200, '{"status": "ok"}\n', "application/json"),
    "json-list": response(200, "[]\n", "application/x-ndjson"),
    "no-key": stream({"event": "put", "token": "wrong"}),
    "cut-line": stream(put("wrong"))[:-5],
    "empty": stream(),
    "no-http": b"\x00\xffSSH-2.0\r\n",
    "closed": b"",
}


@cases("fault", FAULTS, quick=3)
def test_a_watch_that_has_worked_resumes_after_any_fault(capsys: Captured, fault: str) -> None:
    with scripted(stream(present("1"), END), *[FAULTS[fault]] * 3, stream(put("2"))) as node:
        assert kinds(Client(node.url), 2) == ["present", "put"]
    assert node.targets[1:] == ["/x?watch&token=1"] * 4
    assert capsys.readouterr().err.count("\n") == 1


@cases("fault", FAULTS, quick=2)
def test_a_fault_at_one_url_leads_to_the_next(fault: str) -> None:
    with (
        scripted(stream(present("1"), END)) as first,
        scripted(*[FAULTS[fault]] * 10) as second,
        scripted(stream(put("2"))) as third,
    ):
        assert kinds(Client(f"{first.url},{second.url},{third.url}"), 2) == ["present", "put"]
    assert second.targets
    assert third.targets == ["/x?watch&token=1"]


@pytest.mark.parametrize(("quiet_s", "line_count"), [(0.0, 2), (3_600.0, 1)])
def test_another_outage_is_reported_unless_it_follows_at_once(
    capsys: Captured, monkeypatch: pytest.MonkeyPatch, quiet_s: float, line_count: int
) -> None:
    monkeypatch.setattr(event_stream, "QUIET_S", quiet_s)
    with scripted(*[stream(present("1"), END), response(404), response(500)] * 3) as node:
        assert kinds(Client(node.url), 3) == ["present"] * 3
    assert capsys.readouterr().err.count("\n") == line_count


@pytest.mark.slow
def test_a_frozen_node_is_skipped() -> None:
    with scripted(stream(present("1"), END), stream(put("2"))) as healthy, scripted() as frozen:
        assert kinds(Client(Nodes(f"{healthy.url},{frozen.url}")), 2) == ["present", "put"]
        assert frozen.got_request.wait(DEADLINE_S)


@pytest.mark.parametrize("rejection", [response(414), response(431), response(400), problem(400)])
def test_a_rejected_token_is_dropped(rejection: bytes) -> None:
    with scripted(stream(present("1"), END), rejection, rejection, stream(present("2"))) as node:
        assert kinds(Client(node.url), 3) == ["present", "reset", "present"]
    assert node.targets[-1] == "/x?watch"


@pytest.mark.parametrize("fault", ["proxy-404", "node-401", "node-403", "html"])
def test_a_fault_before_the_first_event_ends_the_command(fault: str) -> None:
    with scripted(FAULTS[fault]) as node, pytest.raises(CommandError):
        kinds(Client(node.url), 1)


@pytest.mark.slow
def test_the_program_under_run_survives_an_outage_and_a_new_token(tmp_path: Path) -> None:
    token = tmp_path / "token"
    token.write_text("old")
    show = "import os, signal; print(os.environ['X'], flush=True); signal.pause()"
    flags = ["--prefix", "a/", "--token-file", token, "--", sys.executable, "-c", show]
    with (
        scripted(stream(put("1"), present("1"), END)) as node,
        command("run", "--url", node.url, *flags) as process,
    ):
        try:
            assert read_until(process, "") == "1\n"
            token.write_text("new")
            for item in (problem(401), response(404), stream(put("2"), present("2"), END)):
                node.responses.put(item)
            assert read_until(process, "") == "2\n"
        finally:
            code = signal_and_wait(process, signal.SIGTERM)
        assert (code, process.communicate()[1].count("trying again")) == (128 + signal.SIGTERM, 1)
    assert (node.credentials[0], node.credentials[3]) == ("Bearer old", "Bearer new")


BEHIND = {"event": "reset", "reason": "this node lacks writes that you have seen"}
UNKNOWN = {"event": "reset", "reason": "this node no longer has the history to resume from your token"}


def from_cluster(cluster_id: str, *events: dict[str, str]) -> bytes:
    return stream(*events).replace(b"\r\n", f"\r\nKv-Cluster-Id: {cluster_id}\r\n".encode(), 1)


@pytest.mark.parametrize(
    ("ids", "reset", "is_kept"),
    [(("", ""), BEHIND, True), (("", ""), UNKNOWN, False), ("AB", UNKNOWN, True), ("AA", BEHIND, False)],
)
def test_an_empty_cluster_replaces_a_copy_only_if_it_is_the_same(
    capsys: Captured, ids: str, reset: dict[str, str], is_kept: bool
) -> None:
    """A command acts on its copy only after ``present``."""
    with (
        scripted(
            from_cluster(ids[0], put("1"), present("1"), END), from_cluster(ids[0], put("3"), present("3"))
        ) as home,
        scripted(from_cluster(ids[1], reset, present("2"), {"event": "mark", "token": "2"})) as other,
    ):
        events = follow(Client(f"{home.url},{other.url}"), "/x?watch", is_copied=True)
        received = list(islice((event["event"] for event in events if event["event"] != "connected"), 5))
    assert received == ["put", "present", "reset", *(["put", "present"] if is_kept else ["present", "mark"])]
    assert ("another cluster" in capsys.readouterr().err) == is_kept
