"""Failover between the URLs of ``--url``: which requests are retried on the next node."""

import socket
import time
from collections.abc import Callable
from contextlib import ExitStack
from http.server import BaseHTTPRequestHandler
from select import select

import pytest

from kvgossip.cli.main import build_parser, main
from kvgossip.client import listings
from kvgossip.terminal.exit_code import CommandError, ExitCode
from kvgossip.tools.remote.client import Client
from kvgossip.tools.remote.nodes import SINGLE_NODE_COMMANDS, Nodes
from tests.api.server import RunningServer, url_of
from tests.api.stub_server import UNREACHABLE_URL, hang_up, problem, respond_with, stub_server
from tests.cli.commands import Captured

READS = (("get", "several"), ("list",), ("members",), ("check",))


@pytest.mark.parametrize("argv", READS)
@pytest.mark.parametrize(
    "respond", [problem("not-ready"), problem("outcome-unknown"), respond_with(502), hang_up]
)
def test_read_fails_over_after_any_error(
    server: RunningServer, argv: tuple[str, ...], respond: Callable[[BaseHTTPRequestHandler], None]
) -> None:
    server.put("/v1/kv/several", b"x")
    with stub_server(respond) as broken:
        assert main([*argv, "--url", f"{broken.url},{url_of(server)}"]) == ExitCode.OK
        assert broken.requests


def test_write_fails_over_if_it_was_certainly_not_applied(
    server: RunningServer,
) -> None:
    with stub_server(problem("not-ready")) as rejecting:
        urls = f"{UNREACHABLE_URL}, {rejecting.url}, {url_of(server)}"
        assert main(["put", "several/write", "--value", "x", "--url", urls]) == ExitCode.OK
        assert rejecting.requests == [("PUT", "/v1/kv/several/write", None)]
    assert server.get("/v1/kv/several/write").body == b"x"


@pytest.mark.parametrize(
    ("respond", "code"),
    [
        (problem("outcome-unknown"), ExitCode.UNHEALTHY),
        (respond_with(503), ExitCode.UNHEALTHY),
        (respond_with(504), ExitCode.UNREACHABLE),
        (hang_up, ExitCode.UNREACHABLE),
    ],
)
def test_write_with_unknown_outcome_does_not_fail_over(
    server: RunningServer, respond: Callable[[BaseHTTPRequestHandler], None], code: ExitCode
) -> None:
    with stub_server(respond) as broken:
        urls = f"{broken.url},{url_of(server)}"
        assert main(["put", "several/once", "--value", "x", "--url", urls]) == code
        assert len(broken.requests) == 1
    assert server.get("/v1/kv/several/once").status == 404


@pytest.mark.parametrize("is_listening", [True, False])
def test_write_that_may_have_been_stored_is_not_resent(server: RunningServer, is_listening: bool) -> None:
    with stub_server(respond_with(204)) as node:
        client = Client(f"{node.url},{url_of(server)}")
        client.request("PUT", "/v1/kv/several/stop", body=b"x")
        if not is_listening:
            node.server_close()  # existing connections stay open
        node.respond = hang_up
        with pytest.raises(CommandError, match="may have been applied"):
            client.request("PUT", "/v1/kv/several/stop", body=b"x")
        assert len(node.requests) == 2
    assert server.get("/v1/kv/several/stop").status == 404


def test_errors_mention_unknown_outcomes_and_untried_urls(
    capfd: Captured,
) -> None:
    with stub_server(hang_up) as node:
        assert main(["set", "a", "1", "--url", node.url]) == ExitCode.UNREACHABLE
    assert "may have been applied" in capfd.readouterr().err
    assert main(["status", "--url", "http://127.0.0.1:1,http://127.0.0.1:2"]) == ExitCode.UNREACHABLE
    assert "first URL" in capfd.readouterr().err


@pytest.mark.parametrize("target", ["/v1/kv/a", "/v1/mv/a"])
@pytest.mark.parametrize(("method", "count"), [("GET", 3), ("PUT", 2), ("DELETE", 2)])
def test_only_reads_are_retried_on_a_broken_keep_alive_connection(
    method: str, count: int, target: str
) -> None:
    """A retried write could overwrite another client's later write, or add a sibling."""
    with stub_server(respond_with(204)) as node:
        client = Client(node.url)
        client.request(method, target)
        node.respond = hang_up
        with pytest.raises(CommandError, match="closed the connection"):
            client.request(method, target)
        assert len(node.requests) == count


def test_idle_connection_closed_by_the_node_is_reopened_before_sending() -> None:
    def respond_and_close(handler: BaseHTTPRequestHandler) -> None:
        respond_with(204)(handler)
        handler.close_connection = True  # unannounced

    with stub_server(respond_and_close) as node:
        client = Client(node.url)
        for _ in range(3):
            client.request("PUT", "/v1/kv/a", body=b"x", headers={"If-None-Match": "*"})
            wait_for_close(client)
        assert len(node.requests) == 3


def wait_for_close(client: Client) -> None:
    """Wait until the kernel has seen the server close the connection."""
    ((connection,),) = client.pool._idle.values()
    assert select([connection._transport._socket], [], [], 10)[0]


@pytest.mark.parametrize(
    "argv", [("leave",), ("join", "a:1"), ("compact",), ("backup", "-"), ("status",), ("rtt",)]
)
@pytest.mark.parametrize("respond", [None, problem("not-ready")])
def test_single_node_command_never_fails_over(
    argv: tuple[str, ...], respond: Callable[[BaseHTTPRequestHandler], None] | None
) -> None:
    with ExitStack() as stack:
        first = stack.enter_context(stub_server(respond)).url if respond else UNREACHABLE_URL
        other = stack.enter_context(stub_server(respond_with(200)))
        code = main([*argv, "--url", f"{first},{other.url}"])
        assert code == (ExitCode.UNHEALTHY if respond else ExitCode.UNREACHABLE)
        assert other.requests == []


def test_single_node_commands_exist() -> None:
    known = build_parser()._subparsers._group_actions[0].choices
    assert SINGLE_NODE_COMMANDS - {"tags"} <= set(known)


def test_a_batch_goes_to_the_first_node_that_is_ready(server: RunningServer, tmp_path) -> None:
    file = tmp_path / "batch"
    file.write_text('{"op": "put", "key": "several/batch", "value": "x"}\n')
    with stub_server(problem("not-ready")) as rejecting:
        assert main(["batch", str(file), "--url", f"{rejecting.url},{url_of(server)}"]) == ExitCode.OK
        assert rejecting.requests == [("GET", "/readyz", None)]
    assert server.get("/v1/kv/several/batch").body == b"x"


def test_prefix_delete_rejected_midway_does_not_fail_over(server: RunningServer) -> None:
    def reject_midway(handler: BaseHTTPRequestHandler) -> None:
        (respond_with(200) if handler.path == "/readyz" else problem("not-ready"))(handler)

    with stub_server(reject_midway) as first, stub_server(respond_with(200)) as other:
        client = Client(f"{first.url},{other.url}")
        assert client.request("DELETE", "/v1/kv?prefix=a").status == 503
        assert other.requests == []
        first.respond = problem("not-ready")
        assert client.request("DELETE", "/v1/kv?prefix=a").status == 200
        assert [method for method, _, _ in other.requests] == ["GET", "DELETE"]


def test_a_delete_by_prefix_is_not_sent_twice() -> None:
    """The second one would delete what was written since the first one began."""

    def break_off(handler: BaseHTTPRequestHandler) -> None:
        (respond_with(200) if handler.path == "/readyz" else hang_up)(handler)

    with stub_server(break_off) as node, pytest.raises(CommandError, match="closed the connection"):
        Client(f"{node.url},{UNREACHABLE_URL}").request("DELETE", "/v1/kv?prefix=a")
    assert [method for method, _, _ in node.requests] == ["GET", "DELETE"]


def test_listing_resumes_at_the_same_cursor_on_another_node(
    server: RunningServer, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(listings, "PAGE_MAX", 2)
    names = [f"paged/{number}" for number in range(5)]
    for name in names:
        server.put(f"/v1/kv/{name}", b"x")

    def first_page_only(handler: BaseHTTPRequestHandler) -> None:
        if "cursor=" in handler.path:
            return hang_up(handler)
        page = server.get(handler.path)
        return respond_with(page.status, page.body, Content_Type="application/json")(handler)

    with stub_server(first_page_only) as first:
        client = Client(f"{first.url},{url_of(server)}")
        assert list(client.iterate(listings.keys("kv", "paged/"))) == names
        assert "cursor=" not in first.requests[0][1]
        assert "cursor=" in first.requests[1][1], "it was asked for the second page"
        assert client.url == url_of(server)


def test_error_lists_every_unreachable_node(capfd: Captured) -> None:
    assert main(["get", "x", "--url", f"{UNREACHABLE_URL},http://127.0.0.1:2"]) == ExitCode.UNREACHABLE
    err = capfd.readouterr().err
    assert "http://127.0.0.1:1: connection refused" in err
    assert "http://127.0.0.1:2: connection refused" in err
    assert err.count("\n") == 1


def test_the_list_may_come_from_the_environment(
    server: RunningServer, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setenv("KVGOSSIP_URL", f"{UNREACHABLE_URL},{url_of(server)}")
    assert main(["list"]) == ExitCode.OK


def test_unresponsive_node_times_out(capfd: Captured) -> None:
    with socket.create_server(("127.0.0.1", 0)) as silent:
        url = f"http://127.0.0.1:{silent.getsockname()[1]}"
        assert main(["get", "x", "--url", url, "--timeout", "50ms"]) == ExitCode.UNREACHABLE
        assert "timed out" in capfd.readouterr().err


def test_connect_timeout_is_shorter_if_another_node_is_available(
    server: RunningServer, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("kvgossip.client.http.failover.FAILOVER_TIMEOUT_S", 0.05)
    connect, timeouts_s = socket.create_connection, []

    def record_timeout(address: tuple[str, int], timeout_s: float) -> socket.socket:
        timeouts_s.append(timeout_s)
        return connect(address, timeout_s)

    with (
        socket.create_server(("127.0.0.1", 0), backlog=0) as full,
        socket.create_connection(full.getsockname()),  # fills the accept queue
    ):
        urls = f"http://127.0.0.1:{full.getsockname()[1]},{url_of(server)}"
        monkeypatch.setattr(socket, "create_connection", record_timeout)
        started_s = time.monotonic()
        assert main(["put", "several/full", "--value", "x", "--url", urls]) == ExitCode.OK
        assert time.monotonic() - started_s >= 0.05
        assert timeouts_s[0] <= 0.05
        monkeypatch.undo()
    assert server.get("/v1/kv/several/full").body == b"x"


def test_str_and_repr_of_nodes_redact_passwords() -> None:
    nodes = Nodes("http://ops:secret@a,https://b")
    assert f"{nodes} {nodes!r}" == "http://***@a,https://b http://***@a,https://b"
