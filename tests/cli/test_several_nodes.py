"""``--url`` with several nodes: what goes on to the next one, and what never does."""

import json
import socket
import time
from collections.abc import Callable, Iterator
from contextlib import ExitStack, contextmanager
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from select import select
from ssl import SSLContext
from threading import Thread

import pytest

from kvgossip.cli.client.client import Client
from kvgossip.cli.flags.nodes import ABOUT_ONE_NODE, TIMEOUT_S, Nodes
from kvgossip.cli.main import build_parser, main
from kvgossip.cli.terminal.exit_code import CommandError, ExitCode
from kvgossip.client import listings
from tests.api.server import Served

Captured = pytest.CaptureFixture[str]
NOBODY = "http://127.0.0.1:1"


class Server(ThreadingHTTPServer):
    """Something that answers every request in the same way, and remembers what it was asked."""

    daemon_threads = True

    def __init__(self, answer: Callable[[BaseHTTPRequestHandler], None]) -> None:
        super().__init__(("127.0.0.1", 0), Handler)
        self.answer = answer
        self.asked: list[tuple[str, str, str | None]] = []

    @property
    def url(self) -> str:
        return f"http://127.0.0.1:{self.server_address[1]}"

    def handle_error(self, *_: object) -> None:
        """Say nothing: a client that hangs up is what some tests are about."""


class Handler(BaseHTTPRequestHandler):
    protocol_version = "HTTP/1.1"
    server: Server

    def handle_any(self) -> None:
        self.rfile.read(int(self.headers.get("Content-Length", 0)))
        self.server.asked.append((self.command, self.path, self.headers.get("Authorization")))
        self.server.answer(self)

    do_GET = do_PUT = do_POST = do_DELETE = handle_any  # noqa: N815

    def log_message(self, *_: object) -> None:
        pass


@contextmanager
def server(
    answer: Callable[[BaseHTTPRequestHandler], None], context: SSLContext | None = None
) -> Iterator[Server]:
    with Server(answer) as running:
        if context is not None:
            running.socket = context.wrap_socket(
                running.socket, server_side=True, do_handshake_on_connect=False
            )
        thread = Thread(target=running.serve_forever, kwargs={"poll_interval": 0.01}, daemon=True)
        thread.start()
        try:
            yield running
        finally:
            running.shutdown()
            thread.join()


def said(status: int, body: bytes = b"", **headers: str) -> Callable[[BaseHTTPRequestHandler], None]:
    def answer(to: BaseHTTPRequestHandler) -> None:
        to.send_response(status)
        for name, value in {**headers, "Content-Length": str(len(body))}.items():
            to.send_header(name.replace("_", "-"), value)
        to.end_headers()
        to.wfile.write(body)

    return answer


def problem(name: str, status: int = 503) -> Callable[[BaseHTTPRequestHandler], None]:
    document = {"type": f"/problems/{name}", "title": "No", "status": status, "detail": name}
    return said(status, json.dumps(document).encode(), Content_Type="application/problem+json")


def hang_up(to: BaseHTTPRequestHandler) -> None:
    to.close_connection = True
    to.connection.shutdown(socket.SHUT_RDWR)


def url_of(served: Served) -> str:
    return f"http://127.0.0.1:{served.port}"


READS = (("get", "several"), ("list",), ("members",), ("check",))


@pytest.mark.parametrize("argv", READS)
@pytest.mark.parametrize("answer", [problem("not-ready"), problem("outcome-unknown"), said(502), hang_up])
def test_a_read_goes_on_whatever_went_wrong(
    served: Served, argv: tuple[str, ...], answer: Callable[[BaseHTTPRequestHandler], None]
) -> None:
    served.put("/v1/kv/several", b"x")
    with server(answer) as broken:
        assert main([*argv, "--url", f"{broken.url},{url_of(served)}"]) == ExitCode.OK
        assert broken.asked


def test_a_write_goes_on_if_there_was_no_connection_or_the_node_says_that_it_stored_nothing(
    served: Served,
) -> None:
    with server(problem("not-ready")) as refusing:
        urls = f"{NOBODY}, {refusing.url}, {url_of(served)}"
        assert main(["put", "several/write", "--value", "x", "--url", urls]) == ExitCode.OK
        assert refusing.asked == [("PUT", "/v1/kv/several/write", None)]
    assert served.get("/v1/kv/several/write").body == b"x"


@pytest.mark.parametrize(
    ("answer", "code"),
    [
        (problem("outcome-unknown"), ExitCode.UNHEALTHY),
        (said(503), ExitCode.UNHEALTHY),
        (said(504), ExitCode.UNREACHABLE),
        (hang_up, ExitCode.UNREACHABLE),
    ],
)
def test_a_write_that_may_have_begun_is_sent_to_no_other_node(
    served: Served, answer: Callable[[BaseHTTPRequestHandler], None], code: ExitCode
) -> None:
    with server(answer) as broken:
        urls = f"{broken.url},{url_of(served)}"
        assert main(["put", "several/once", "--value", "x", "--url", urls]) == code
        assert len(broken.asked) == 1
    assert served.get("/v1/kv/several/once").status == 404


def test_a_write_on_a_kept_connection_that_broke_is_sent_to_no_other_node(served: Served) -> None:
    with ExitStack() as stack:
        first = stack.enter_context(server(said(204)))
        client = Client(f"{first.url},{url_of(served)}")
        client.request("PUT", "/v1/kv/several/kept", body=b"x")
        first.server_close()  # only connections that are open go on
        first.answer = hang_up
        with pytest.raises(CommandError):
            client.request("PUT", "/v1/kv/several/kept", body=b"x")
    assert served.get("/v1/kv/several/kept").status == 404


def test_a_write_that_a_node_may_have_stored_is_sent_to_no_other(served: Served) -> None:
    with server(said(204)) as node:
        client = Client(f"{node.url},{url_of(served)}")
        client.request("PUT", "/v1/kv/several/stop", body=b"x")
        node.answer = hang_up
        with pytest.raises(CommandError, match="may have been applied"):
            client.request("PUT", "/v1/kv/several/stop", body=b"x")
        assert len(node.asked) == 2
    assert served.get("/v1/kv/several/stop").status == 404


def test_a_write_without_an_answer_may_have_been_done_and_a_command_about_one_node_says_so(
    capfd: pytest.CaptureFixture[str],
) -> None:
    with server(hang_up) as node:
        assert main(["set", "a", "1", "--url", node.url]) == ExitCode.UNREACHABLE
    assert "may have been applied, so check before you retry it" in capfd.readouterr().err
    assert main(["status", "--url", "http://127.0.0.1:1,http://127.0.0.1:2"]) == ExitCode.UNREACHABLE
    assert "only the first URL was tried" in capfd.readouterr().err


@pytest.mark.parametrize(("method", "count"), [("GET", 3), ("PUT", 2), ("DELETE", 2)])
def test_only_a_read_is_sent_again_if_a_kept_connection_breaks(method: str, count: int) -> None:
    """A second write could replace what somebody else has written since the first one."""
    with server(said(204)) as node:
        client = Client(node.url)
        client.request(method, "/v1/kv/a")
        node.answer = hang_up
        with pytest.raises(CommandError, match="closed the connection"):
            client.request(method, "/v1/kv/a")
        assert len(node.asked) == count


def test_a_value_of_an_mv_key_is_not_sent_twice() -> None:
    """The node may have stored it before the connection broke. A second one would be its sibling."""
    with server(said(200)) as node:
        client = Client(node.url)
        client.request("GET", "/v1/mv/a")
        node.answer = hang_up
        with pytest.raises(CommandError, match="closed the connection"):
            client.request("PUT", "/v1/mv/a", body=b"x")
        assert [method for method, _, _ in node.asked] == ["GET", "PUT"]


def test_a_connection_that_the_node_closed_meanwhile_is_opened_again_before_anything_is_sent() -> None:
    def answer_once(to: BaseHTTPRequestHandler) -> None:
        said(204)(to)
        to.close_connection = True  # unannounced

    with server(answer_once) as node:
        client = Client(node.url)
        for _ in range(3):
            client.request("PUT", "/v1/kv/a", body=b"x", headers={"If-None-Match": "*"})
            wait_for_end(client)
        assert len(node.asked) == 3


def wait_for_end(client: Client) -> None:
    """Until the kernel knows that the other side has closed the connection."""
    ((connection,),) = client.asker._idle.values()
    assert select([connection._transport._socket], [], [], 10)[0]


@pytest.mark.parametrize(
    "argv", [("leave",), ("join", "a:1"), ("compact",), ("backup", "-"), ("status",), ("rtt",)]
)
@pytest.mark.parametrize("answer", [None, problem("not-ready")])
def test_a_command_about_one_node_never_goes_on(
    argv: tuple[str, ...], answer: Callable[[BaseHTTPRequestHandler], None] | None
) -> None:
    with ExitStack() as stack:
        first = stack.enter_context(server(answer)).url if answer else NOBODY
        other = stack.enter_context(server(said(200)))
        code = main([*argv, "--url", f"{first},{other.url}"])
        assert code == (ExitCode.UNHEALTHY if answer else ExitCode.UNREACHABLE)
        assert other.asked == []


def test_the_commands_about_one_node_exist() -> None:
    known = build_parser()._subparsers._group_actions[0].choices
    assert ABOUT_ONE_NODE - {"tags"} <= set(known)


def test_a_batch_goes_to_the_first_node_that_is_ready(served: Served, tmp_path) -> None:
    file = tmp_path / "batch"
    file.write_text('{"op": "put", "key": "several/batch", "value": "x"}\n')
    with server(problem("not-ready")) as refusing:
        assert main(["batch", str(file), "--url", f"{refusing.url},{url_of(served)}"]) == ExitCode.OK
        assert refusing.asked == [("GET", "/readyz", None)]
    assert served.get("/v1/kv/several/batch").body == b"x"


def test_a_delete_by_prefix_that_was_refused_midway_is_sent_to_no_other_node(served: Served) -> None:
    def refuse_midway(to: BaseHTTPRequestHandler) -> None:
        (said(200) if to.path == "/readyz" else problem("not-ready"))(to)

    with server(refuse_midway) as first, server(said(200)) as other:
        client = Client(f"{first.url},{other.url}")
        assert client.request("DELETE", "/v1/kv?prefix=a").status == 503
        assert other.asked == []
        first.answer = problem("not-ready")
        assert client.request("DELETE", "/v1/kv?prefix=a").status == 200
        assert [method for method, _, _ in other.asked] == ["GET", "DELETE"]


def test_a_delete_by_prefix_is_not_sent_twice() -> None:
    """The second one would delete what was written since the first one began."""

    def break_off(to: BaseHTTPRequestHandler) -> None:
        (said(200) if to.path == "/readyz" else hang_up)(to)

    with server(break_off) as node, pytest.raises(CommandError, match="closed the connection"):
        Client(f"{node.url},{NOBODY}").request("DELETE", "/v1/kv?prefix=a")
    assert [method for method, _, _ in node.asked] == ["GET", "DELETE"]


def test_a_listing_goes_on_at_the_same_cursor_on_another_node(
    served: Served, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(listings, "PAGE_MAX", 2)
    names = [f"paged/{number}" for number in range(5)]
    for name in names:
        served.put(f"/v1/kv/{name}", b"x")

    def first_page_only(to: BaseHTTPRequestHandler) -> None:
        if "cursor=" in to.path:
            return hang_up(to)
        page = served.get(to.path)
        return said(page.status, page.body, Content_Type="application/json")(to)

    with server(first_page_only) as first:
        client = Client(f"{first.url},{url_of(served)}")
        assert list(client.iterate(listings.keys("kv", "paged/"))) == names
        assert "cursor=" not in first.asked[0][1]
        assert "cursor=" in first.asked[1][1], "it was asked for the second page"
        assert client.url == url_of(served)


def test_if_none_answers_every_one_is_named(capfd: Captured) -> None:
    assert main(["get", "x", "--url", f"{NOBODY},http://127.0.0.1:2"]) == ExitCode.UNREACHABLE
    err = capfd.readouterr().err
    assert "http://127.0.0.1:1: nothing listens there" in err
    assert "http://127.0.0.1:2: nothing listens there" in err
    assert err.count("\n") == 1


def test_the_list_may_come_from_the_environment(served: Served, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("KVGOSSIP_URL", f"{NOBODY},{url_of(served)}")
    assert main(["list"]) == ExitCode.OK


def test_a_silent_node_is_waited_for_as_long_as_timeout_says(capfd: Captured) -> None:
    with socket.create_server(("127.0.0.1", 0)) as silent:
        url = f"http://127.0.0.1:{silent.getsockname()[1]}"
        assert main(["get", "x", "--url", url, "--timeout", "50ms"]) == ExitCode.UNREACHABLE
        assert "timed out" in capfd.readouterr().err


def test_a_node_that_takes_no_connection_is_given_up_sooner_if_there_is_another(
    served: Served, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("kvgossip.client.http.failover.CONNECT_S", 0.05)
    with (
        socket.create_server(("127.0.0.1", 0), backlog=0) as full,
        socket.create_connection(full.getsockname()),  # takes the only place in its queue
    ):
        urls = f"http://127.0.0.1:{full.getsockname()[1]},{url_of(served)}"
        began_s = time.monotonic()
        assert main(["put", "several/full", "--value", "x", "--url", urls]) == ExitCode.OK
        assert 0.05 <= time.monotonic() - began_s < TIMEOUT_S
    assert served.get("/v1/kv/several/full").body == b"x"


@pytest.mark.parametrize("text", ["0", "0ms", "-1", "soon", "2d", "nan", "1e999"])
def test_a_timeout_that_is_no_time_is_refused(text: str) -> None:
    with pytest.raises(SystemExit) as end:
        main(["get", "x", f"--timeout={text}"])
    assert end.value.code == ExitCode.USAGE


def test_the_text_of_nodes_has_no_password() -> None:
    nodes = Nodes("http://ops:secret@a,https://b")
    assert f"{nodes} {nodes!r}" == "http://***@a,https://b http://***@a,https://b"
