"""Connection handling and HTTP conformance, tested with curl, Node.js and nginx."""

import socket
import subprocess
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

import pytest

from kvgossip.api.http import response
from kvgossip.config import Tuning
from kvgossip.runtime.addresses.endpoint import Endpoint
from kvgossip.runtime.transport.websocket import bind
from tests.api.server import RunningServer, memory_node, serving
from tests.faults.conftest import need
from tests.node_fixtures import server_per_module
from tests.waiting import DEADLINE_S, until

pytestmark = [pytest.mark.slow, pytest.mark.programs]

NGINX = """
daemon off; pid {folder}/pid; error_log {folder}/errors;
events {{}}
http {{
    access_log off; client_body_temp_path {folder}; proxy_temp_path {folder};
    fastcgi_temp_path {folder}; uwsgi_temp_path {folder}; scgi_temp_path {folder};
    server {{
        listen 127.0.0.1:{port};
        location / {{ proxy_pass http://127.0.0.1:{node}; }}
    }}
}}
"""


server = server_per_module


def run(*command: str | Path, text: str = "") -> str:
    result = subprocess.run(
        command, input=text, capture_output=True, text=True, timeout=DEADLINE_S, check=True
    )
    return result.stdout


def url(server: RunningServer, target: str) -> str:
    return f"http://127.0.0.1:{server.port}{target}"


# -- curl


def status_of_upload(server: RunningServer, directory: Path, key: str, *options: str) -> str:
    need("curl")
    (directory / "value").write_text("0123456789")
    target = url(server, f"/v1/kv/{key}")
    return run(
        "curl",
        "-s",
        *options,
        "-T",
        directory / "value",
        "-w",
        "%{http_code}",
        "-o",
        directory / "said",
        target,
    )


def test_a_resumed_curl_upload_is_rejected(server: RunningServer, tmp_path: Path) -> None:
    assert status_of_upload(server, tmp_path, "resumed", "-C", "4") == "400"
    assert "omit -C" in (tmp_path / "said").read_text()
    assert server.get("/v1/kv/resumed").status == 404


def test_an_upload_with_gzip_transfer_encoding_is_rejected(server: RunningServer, tmp_path: Path) -> None:
    header = ("-H", "Transfer-Encoding: gzip, chunked")
    assert status_of_upload(server, tmp_path, "coded", *header) == "501"
    assert server.get("/v1/kv/coded").status == 404


def test_an_http_1_0_upload_is_stored(server: RunningServer, tmp_path: Path) -> None:
    assert status_of_upload(server, tmp_path, "old", "-0", "-H", "Expect: 100-continue") == "201"
    assert server.get("/v1/kv/old").body == b"0123456789"


def test_a_saved_etag_does_not_match_another_representation(server: RunningServer, tmp_path: Path) -> None:
    need("curl")
    server.put("/v1/mv/form", b"milk", Content_Type="text/plain")
    tag, target = tmp_path / "tag", url(server, "/v1/mv/form")
    assert run("curl", "-s", "--etag-save", tag, target) == "milk"
    assert run("curl", "-s", "--etag-compare", tag, target) == ""
    assert '"value": "bWlsaw=="' in run(
        "curl", "-s", "--etag-compare", tag, "-H", "Accept: application/json", target
    )


# -- Node.js


def test_node_js_fetch_closes_an_idle_connection_before_the_server_does(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    """Only the advertised timeout can end the connection: the server's and fetch's own last a day."""
    need("node")
    monkeypatch.setattr(response, "GRACE_S", 86_400.0)
    script = """
        import { argv, stdin } from 'node:process';
        await fetch('data:,');  // creates the default dispatcher, whose class Node.js does not export
        const Agent = globalThis[Symbol.for('undici.globalDispatcher.2')].constructor;
        const dispatcher = new Agent({keepAliveTimeout: 86400e3, keepAliveMaxTimeout: 86400e3});
        const response = await fetch(argv[1], {method: 'PUT', body: 'x', dispatcher});
        await response.text();
        console.log(response.headers.get('connection'), response.headers.get('keep-alive'));
        stdin.resume();
    """
    with serving(memory_node(tuning=Tuning(connection_idle_ms=3_000))) as server:
        command = ["node", "--input-type=module", "-e", script, url(server, "/v1/kv/a")]
        with subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE) as client:
            try:
                assert client.stdout is not None
                assert client.stdout.readline() == b"keep-alive timeout=3\n"
                until(lambda: server.api.connection_count == 0, "the client has closed its connection")
                assert client.poll() is None
            finally:
                client.kill()


def test_a_half_closed_node_js_socket_receives_the_complete_response(server: RunningServer) -> None:
    need("node")
    script = (
        "const [port] = process.argv.slice(1);"
        "const link = require('net').connect({port, host: '127.0.0.1', allowHalfOpen: true});"
        "link.on('data', part => process.stdout.write(part));"
        'const lines = \'{"op": "get", "key": "a"}\\n\'.repeat(2000);'
        "link.write(`POST /v1/batch HTTP/1.1\\r\\nHost: n\\r\\nContent-Length: ${lines.length}\\r\\n\\r\\n`);"
        "link.end(lines);"
    )
    assert run("node", "-e", script, str(server.port)).count('"status":404') >= 2_000


# -- nginx


@contextmanager
def behind_nginx(server: RunningServer, directory: Path) -> Iterator[int]:
    """Yield the port of an nginx with its defaults: HTTP/1.0 to the upstream, and buffered responses."""
    need("nginx")
    with bind(Endpoint("127.0.0.1", 0)) as free:
        port = free.getsockname()[1]
    (directory / "nginx.conf").write_text(NGINX.format(folder=directory, port=port, node=server.port))
    command = ["nginx", "-p", directory, "-e", directory / "errors", "-c", directory / "nginx.conf"]
    with subprocess.Popen(command) as proxy:
        try:
            yield port
        finally:
            proxy.terminate()


def connect(port: int) -> socket.socket:
    return until(
        lambda: socket.create_connection(("127.0.0.1", port), timeout=DEADLINE_S),
        "nginx listens",
        ignoring=ConnectionRefusedError,
    )


@pytest.mark.parametrize(
    ("target", "first"), [("/v1/cluster/events", b": listening"), ("/v1/kv?watch", b'"present"')]
)
def test_nginx_forwards_a_stream_without_buffering(
    server: RunningServer, tmp_path: Path, target: str, first: bytes
) -> None:
    with behind_nginx(server, tmp_path) as port, connect(port) as raw:
        raw.sendall(f"GET {target} HTTP/1.1\r\nHost: n\r\n\r\n".encode())
        received = b""
        while first not in received:
            part = raw.recv(4_096)
            assert part
            received += part
