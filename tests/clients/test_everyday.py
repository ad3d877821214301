"""Basic key-value operations with curl, requests, Node.js fetch and the Python clients."""

import asyncio
import json
import subprocess
from base64 import b64decode
from collections.abc import Iterator
from pathlib import Path
from random import Random

import pytest

from kvgossip import AsyncClient, Client
from tests.api.server import memory_node, serving
from tests.clients.nginx import PASSWORD, USER, proxy
from tests.clients.senders import SENDERS, Send, Target
from tests.faults.conftest import need

pytestmark = [pytest.mark.slow, pytest.mark.programs]

TEXT = {"Content-Type": "text/plain"}


@pytest.fixture(scope="module", params=["directly", "behind nginx"])
def target(request: pytest.FixtureRequest, tmp_path_factory: pytest.TempPathFactory) -> Iterator[Target]:
    with serving(memory_node()) as server:
        node = f"127.0.0.1:{server.port}"
        if request.param == "directly":
            yield Target(f"http://{node}")
            return
        need("nginx", "openssl")
        directory = tmp_path_factory.mktemp("nginx")
        with proxy(directory, [node]) as url:
            yield Target(url, (USER, PASSWORD), directory / "kvgossip.crt")


@pytest.fixture(params=SENDERS)
def client(request: pytest.FixtureRequest) -> tuple[str, Send]:
    """The client's name, which prefixes the test's keys, and its send function."""
    return request.param, SENDERS[request.param]


def test_a_value_is_written_read_and_deleted(target: Target, client: tuple[str, Send]) -> None:
    name, send = client
    path, value = f"/v1/kv/{name}/flags/dark%20mode", bytes(range(256))
    assert send(target, "PUT", path, TEXT, value).status == 201
    read = send(target, "GET", path, {}, None)
    assert (read.status, read.headers["content-type"], read.body) == (200, "text/plain", value)
    assert send(target, "DELETE", path, {}, None).status == 204
    gone = send(target, "GET", path, {}, None)
    assert (gone.status, gone.is_ok, gone.headers["kv-deleted"]) == (404, False, "true")


def test_the_second_of_two_conditional_writes_is_rejected(target: Target, client: tuple[str, Send]) -> None:
    name, send = client
    path = f"/v1/kv/{name}/counter"
    assert send(target, "PUT", path, {**TEXT, "If-None-Match": "*"}, b"1").status == 201
    assert send(target, "PUT", path, {**TEXT, "If-None-Match": "*"}, b"1").status == 412
    seen = send(target, "GET", path, {"Accept-Encoding": "gzip"}, None).headers["etag"]
    assert send(target, "PUT", path, {**TEXT, "If-Match": seen}, b"2").status == 204
    late = send(target, "PUT", path, {**TEXT, "If-Match": seen}, b"3")
    assert (late.status, late.is_ok) == (412, False)
    assert send(target, "GET", path, {}, None).body == b"2"


def test_a_batch_returns_one_line_per_operation(target: Target, client: tuple[str, Send]) -> None:
    name, send = client
    operations = [
        {"op": "put", "key": f"{name}/batch/a", "value": "1"},
        {"op": "get", "key": f"{name}/batch/a"},
        {"op": "get", "key": f"{name}/batch/none"},
    ]
    lines = "".join(json.dumps(operation) + "\n" for operation in operations).encode()
    response = send(target, "POST", "/v1/batch", {"Content-Type": "application/x-ndjson"}, lines)
    found = [json.loads(line) for line in response.body.splitlines()]
    assert [result["status"] for result in found] == [201, 200, 404]
    assert b64decode(found[1]["value_base64"]) == b"1"


def test_the_keys_below_a_prefix_are_listed(target: Target, client: tuple[str, Send]) -> None:
    name, send = client
    keys = [f"{name}/list/{number}" for number in range(3)]
    for key in keys:
        send(target, "PUT", f"/v1/kv/{key}", TEXT, b"x")
    first = send(target, "GET", f"/v1/kv?prefix={name}/list/&keys&limit=2", {}, None).json()
    assert first["keys"] == keys[:2]
    rest = f"/v1/kv?prefix={name}/list/&keys&limit=2&cursor={first['cursor']}"
    assert send(target, "GET", rest, {}, None).json() == {"keys": keys[2:], "cursor": None}


def test_siblings_are_read_and_resolved(target: Target, client: tuple[str, Send]) -> None:
    """Only fetch treats status 300 as a failure, as documented in docs/operations/security.md."""
    name, send = client
    path = f"/v1/mv/{name}/cart"
    for value in (b"milk", b"eggs"):
        send(target, "PUT", path, TEXT, value)
    both = send(target, "GET", path, {}, None)
    assert (both.status, both.is_ok) == (300, name != "fetch")
    assert {b64decode(sibling["value"]) for sibling in both.json()} == {b"milk", b"eggs"}
    seen = {"Kv-Context": both.headers["kv-context"]}
    assert send(target, "PUT", path, {**TEXT, **seen}, b"milk, eggs").status == 204
    assert send(target, "GET", path, {}, None).body == b"milk, eggs"


def test_a_write_without_a_ttl_clears_the_expiry(target: Target, client: tuple[str, Send]) -> None:
    name, send = client
    path = f"/v1/kv/{name}/session"
    send(target, "PUT", f"{path}?ttl=60", TEXT, b"x")
    assert "kv-expires" in send(target, "GET", path, {}, None).headers
    send(target, "PUT", path, TEXT, b"y")
    assert "kv-expires" not in send(target, "GET", path, {}, None).headers


def test_the_python_clients_send_and_receive_large_bodies_and_streams(target: Target) -> None:
    url = target.url.replace("://", f"://{':'.join(target.user)}@") if target.user else target.url
    values = {f"large/{number}": Random(number).randbytes(1 << 20) for number in range(3)}

    async def read_asynchronously() -> None:
        async with AsyncClient(url, ca_file=target.certificate) as kv, kv.follow("large/") as followed:
            assert [await kv.get(key) for key in values] == list(values.values())
            assert {key: value async for key, value in kv.items("large/")} == values
            assert {f"large/{name}": value for name, value in followed.items()} == values

    with Client(url, ca_file=target.certificate) as kv:
        kv.set("large/0", values["large/0"])
        kv.batch().set("large/1", values["large/1"]).set("large/2", values["large/2"]).run()
        assert [kv.get(key) for key in values] == list(values.values())
        assert dict(kv.items("large/")) == values
        with kv.follow("large/") as followed:
            assert {f"large/{name}": value for name, value in followed.items()} == values
    asyncio.run(read_asynchronously())


def test_wget_treats_a_siblings_response_as_success(tmp_path: Path) -> None:
    need("wget")
    with serving(memory_node()) as server:
        for value in (b"milk", b"eggs"):
            server.put("/v1/mv/cart", value)
        url = f"http://127.0.0.1:{server.port}/v1/mv/cart"
        result = subprocess.run(["wget", "-q", "--no-proxy", "-O", tmp_path / "cart", url])
    assert result.returncode == 0
    assert len(json.loads((tmp_path / "cart").read_text())) == 2
