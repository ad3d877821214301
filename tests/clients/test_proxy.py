"""The nginx configuration from docs/operations/security.md works in front of real nodes on loopback."""

import json
import re
import socket
import ssl
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from http.client import HTTPSConnection
from io import StringIO
from pathlib import Path
from threading import Thread
from urllib.parse import urlsplit

import pytest

from kvgossip.cli.main import main
from kvgossip.runtime.node import Node
from kvgossip.runtime.settings import Settings
from kvgossip.runtime.telemetry.log import Log
from tests.api.server import RunningServer, memory_node, serving
from tests.clients.nginx import ONLY_KEYS, PASSWORD, READS, SITE, TLS_TO_NODES, USER, proxy
from tests.clients.senders import ClientResponse, Target, basic, send_with_curl, send_with_requests
from tests.faults.conftest import need
from tests.node_fixtures import server_per_module
from tests.waiting import DEADLINE_S

pytestmark = [pytest.mark.slow, pytest.mark.programs]

Call = Callable[..., ClientResponse]


@pytest.fixture(autouse=True)
def _nginx() -> None:
    need("nginx", "openssl", "curl")


server = server_per_module


@contextmanager
def through_nginx(directory: Path, *nodes: str, site: str = SITE) -> Iterator[Call]:
    """Yield a function that sends a request through nginx with curl. Its keywords become headers."""
    with proxy(directory, nodes, site=site) as url:
        target = Target(url, (USER, PASSWORD), directory / "kvgossip.crt")

        def call(method: str, path: str, body: bytes | None = None, **headers: str) -> ClientResponse:
            return send_with_curl(
                target, method, path, {k.replace("_", "-"): v for k, v in headers.items()}, body
            )

        yield call


def address_of(server: RunningServer) -> str:
    return f"127.0.0.1:{server.port}"


@contextmanager
def crashing_upstream() -> Iterator[tuple[str, list[bytes]]]:
    """A fake node that disconnects on each request. Yields its address and the request lines it received."""
    seen: list[bytes] = []
    with socket.create_server(("127.0.0.1", 0)) as listener:

        def accept_and_close() -> None:
            while True:
                try:
                    connection, _ = listener.accept()
                except OSError:
                    return
                with connection:
                    seen.append(connection.recv(64 << 10).partition(b"\r\n")[0])

        acceptor = Thread(target=accept_and_close, daemon=True)
        acceptor.start()
        yield f"127.0.0.1:{listener.getsockname()[1]}", seen
        listener.shutdown(socket.SHUT_RDWR)
        acceptor.join(DEADLINE_S)


@pytest.mark.parametrize("method", ["GET", "PUT"])
def test_a_request_without_the_password_is_rejected(
    server: RunningServer, tmp_path: Path, method: str
) -> None:
    with proxy(tmp_path, [address_of(server)]) as url:
        target = Target(url, certificate=tmp_path / "kvgossip.crt")
        assert send_with_requests(target, method, "/v1/kv/a", {}, b"x").status == 401


@pytest.fixture
def secure(tmp_path: Path) -> Iterator[RunningServer]:
    """A node with a certificate for the name that nginx asks for, and one account."""
    assert main(["certs", str(tmp_path / "tls"), "n1=kvgossip"]) == 0
    (tmp_path / "password").write_text(PASSWORD)
    account = ("account", "add", USER, "--write", "app/", "--password-file", str(tmp_path / "password"))
    assert main([*account, "--accounts", str(tmp_path / "accounts")]) == 0
    settings = Settings(
        listen="127.0.0.1:0",
        peer_listen="127.0.0.1:0",
        tls_cert=tmp_path / "tls" / "n1.pem",
        tls_key=tmp_path / "tls" / "n1.key",
        accounts=tmp_path / "accounts",
    )
    with serving(Node(settings, log=Log(node="n1", cluster="kvgossip", stream=StringIO()))) as server:
        yield server


def test_nodes_with_tls_and_accounts_get_the_password_from_nginx(
    secure: RunningServer, tmp_path: Path
) -> None:
    site = SITE.replace("proxy_pass http:", "proxy_pass https:").replace(
        "gzip off;\n", f"gzip off;\n{TLS_TO_NODES}"
    )
    for line in (
        *re.findall(r"    auth_basic.*\n", SITE),
        '    proxy_set_header Authorization "";\n',
    ):
        assert line in site
        site = site.replace(line, "")
    (tmp_path / "ca.pem").write_bytes((tmp_path / "tls" / "ca.pem").read_bytes())
    with proxy(tmp_path, [address_of(secure)], site=site) as url:
        ada = Target(url, (USER, PASSWORD), tmp_path / "kvgossip.crt")
        anonymous = Target(url, certificate=tmp_path / "kvgossip.crt")
        assert send_with_curl(ada, "PUT", "/v1/kv/app/x", {}, b"x").status == 201
        assert send_with_curl(ada, "GET", "/v1/kv/app/x", {}, None).body == b"x"
        assert send_with_curl(ada, "GET", "/v1/kv/other", {}, None).status == 403
        assert send_with_curl(anonymous, "GET", "/v1/kv/app/x", {}, None).status == 401


def test_check_and_set_works_although_gzip_is_on_elsewhere(server: RunningServer, tmp_path: Path) -> None:
    for site, expected in ((SITE, 204), (SITE.replace("gzip off;", ""), 412)):
        with through_nginx(tmp_path, address_of(server), site=site) as call:
            call("PUT", "/v1/kv/cas", b"value " * 100)
            etag = call("GET", "/v1/kv/cas", Accept_Encoding="gzip").headers["etag"]
            assert etag.startswith("W/") == (expected == 412)
            response = call("PUT", "/v1/kv/cas", b"x", If_Match=etag)
            assert response.status == expected
            assert (b"set gzip off for kvgossip" in response.body) == (expected == 412)


def test_a_node_that_is_behind_a_session_stays_available_to_other_clients(tmp_path: Path) -> None:
    """The two nodes never connect, so each is missing the other's writes."""
    spread = SITE.replace(" backup;", ";")
    reads = f"{READS}{spread}".replace("proxy_pass http://kvgossip;", "proxy_pass http://kvgossip_reads;", 1)
    with serving(memory_node("one")) as one, serving(memory_node("two")) as two:
        session = two.put("/v1/kv/only-two", b"2", Kv_Session="new").headers["kv-session"]
        one.put("/v1/kv/only-one", b"1")
        for site, is_marked_down in ((reads, False), (spread, True)):
            with through_nginx(tmp_path, address_of(one), address_of(two), site=site) as call:
                for _ in range(2):
                    found = call("GET", "/v1/kv/only-two?max-wait=0.1", Kv_Session=session)
                    assert found.body == b"2"
                others = {call("GET", "/v1/kv/only-one").status for _ in range(6)}
                assert others == ({404} if is_marked_down else {200, 404})


@pytest.mark.parametrize(
    ("path", "key"),
    [
        ("a%2Fb", "a/b"),
        ("a//b", "a//b"),
        ("/a", "/a"),
        ("a/../b", "a/../b"),
        ("..%2F..%2Fb", "../../b"),
        ("./b/.", "./b/."),
        ("a%3Fb%23c%25", "a?b#c%"),
        ("%C3%BC+%20;=", "ü+ ;="),
    ],
)
def test_keys_arrive_unchanged(server: RunningServer, tmp_path: Path, path: str, key: str) -> None:
    with through_nginx(tmp_path, address_of(server)) as call:
        for method, body in (("PUT", b"x"), ("GET", None)):
            assert call(method, f"/v1/kv/{path}", body).status in (200, 201)
        assert key in call("GET", "/v1/kv?keys").json()["keys"]
        assert call("DELETE", f"/v1/kv/{path}").status == 204
        assert key not in call("GET", "/v1/kv?keys").json()["keys"]


def test_a_path_in_proxy_pass_would_rewrite_keys(server: RunningServer, tmp_path: Path) -> None:
    site = SITE.replace(
        "http://kvgossip;\n    }\n\n    location @write", "http://kvgossip/;\n    }\n\n    location @write"
    )
    assert site != SITE
    server.put("/v1/kv/b", b"another value")
    with through_nginx(tmp_path, address_of(server), site=site) as call:
        assert call("GET", "/v1/kv/a/../b").body == b"another value"


@pytest.mark.parametrize("path", ["%00", "../../../x", "..%2F..%2F..%2Fx"])
def test_keys_that_nginx_rejects_can_be_sent_in_a_batch(
    server: RunningServer, tmp_path: Path, path: str
) -> None:
    with through_nginx(tmp_path, address_of(server)) as call:
        assert call("PUT", f"/v1/kv/{path}", b"x").status == 400
        operation = {"op": "put", "key": path.replace("%2F", "/").replace("%00", "\0"), "value": "x"}
        assert call("POST", "/v1/batch", json.dumps(operation).encode()).json()["status"] in (201, 204)


def test_only_the_node_limits_what_is_sent(server: RunningServer, tmp_path: Path) -> None:
    with through_nginx(tmp_path, address_of(server)) as call:
        assert call("PUT", "/v1/kv/large", bytes(1 << 20)).status == 201
        assert call("PUT", "/v1/kv/large", bytes((1 << 20) + 1)).json()["limit"] == "value_bytes_max"
        lines = b"".join(
            b'{"op": "put", "key": "%d", "value": "%s"}\n' % (n, b"x" * 100_000) for n in range(30)
        )
        assert call("POST", "/v1/batch", lines).body.count(b'"status":201') == 30
        rejected = call("PUT", "/v1/mv/a", b"x", Kv_Context="A" * 60_000)
        assert rejected.json()["type"] == "/problems/bad-context"


def test_batches_and_events_are_not_buffered(server: RunningServer, tmp_path: Path) -> None:
    with proxy(tmp_path, [address_of(server)]) as url:
        trusted = ssl.create_default_context(cafile=tmp_path / "kvgossip.crt")
        connection = HTTPSConnection(urlsplit(url).netloc, context=trusted, timeout=DEADLINE_S)
        login = {"Authorization": basic((USER, PASSWORD))}

        def send(line: bytes) -> None:
            connection.send(b"%x\r\n%b\r\n" % (len(line), line))

        connection.putrequest("POST", "/v1/batch")
        for name, value in {**login, "Transfer-Encoding": "chunked"}.items():
            connection.putheader(name, value)
        connection.endheaders()
        send(b'{"op": "put", "key": "one", "value": "1"}\n')
        response = connection.getresponse()
        assert json.loads(response.readline())["status"] == 201
        send(b'{"op": "get", "key": "one"}\n')
        assert json.loads(response.readline())["status"] == 200
        connection.close()

        connection.request("GET", "/v1/cluster/events", headers=login)
        assert connection.getresponse().readline().startswith(b":")
        connection.close()


def test_reads_fail_over_but_writes_with_an_unknown_outcome_do_not(
    server: RunningServer, tmp_path: Path
) -> None:
    server.put("/v1/kv/there", b"x")
    for method, status in (("GET", 200), ("PUT", 502), ("DELETE", 502), ("POST", 502)):
        with crashing_upstream() as (first, seen), through_nginx(tmp_path, first, address_of(server)) as call:
            path = "/v1/batch" if method == "POST" else "/v1/kv/there"
            assert call(method, path, None if method == "GET" else b"y").status == status
            assert [line.split()[0].decode() for line in seen] == [method]
            assert call("GET", "/v1/kv/there").body == b"x"


def test_by_default_nginx_would_repeat_a_write(server: RunningServer, tmp_path: Path) -> None:
    site = SITE.replace("proxy_next_upstream off;", "")
    with (
        crashing_upstream() as (first, seen),
        through_nginx(tmp_path, first, address_of(server), site=site) as call,
    ):
        assert call("PUT", "/v1/kv/repeated", b"x").status == 201
        assert len(seen) == 1


def test_after_a_failure_writes_go_to_another_node(server: RunningServer, tmp_path: Path) -> None:
    with crashing_upstream() as (first, _):
        pass  # nothing listens there any more
    with through_nginx(tmp_path, first, address_of(server)) as call:
        assert call("PUT", "/v1/kv/moved", b"x").status == 502
        assert call("PUT", "/v1/kv/moved", b"x").status == 201


def test_a_web_page_behind_the_proxy_needs_an_allowed_origin(server: RunningServer, tmp_path: Path) -> None:
    page = {"Origin": "https://kv.example", "Sec_Fetch_Site": "same-origin", "Host": "kv.example"}
    with serving(memory_node(allow_origin=("https://kv.example",))) as allowing:
        for node, status in ((server, 403), (allowing, 201)):
            with through_nginx(tmp_path, address_of(node)) as call:
                assert call("PUT", "/v1/kv/page", b"x", **page).status == status


def test_clients_can_be_restricted_to_the_data_endpoints(server: RunningServer, tmp_path: Path) -> None:
    site = re.sub(r"(?m)^    location / ", lambda found: f"{ONLY_KEYS}\n{found[0]}", SITE)
    with through_nginx(tmp_path, address_of(server), site=site) as call:
        assert call("PUT", "/v1/kv/a/../../cluster/leave", b"x").status == 201
        assert call("POST", "/v1/set/online", b'{"add": ["ada"]}').status < 300
        assert call("PUT", "/v1/map/user?field=name", b"ada").status < 300
        for path in ("/v1/kv?keys", "/v1/set", "/v1/set/online", "/v1/map", "/v1/map/user", "/readyz"):
            assert call("GET", path).status == 200, path
        for path in ("/v1/status", "/v1/cluster/leave", "/v1/kv2", "//v1/kv/a", "/v1/cluster/../kv/a"):
            assert call("POST" if path.endswith("leave") else "GET", path).status == 403
