"""``ttl=keep``: a conditional PUT that leaves the expiry time of a ``kv`` key as it is."""

import json

import pytest

from kvgossip.replica.writes.operations import Change
from kvgossip.service.replica_wait import ReplicaWait
from tests.api.server import RunningServer, memory_node, read_to_end, serving
from tests.runtime.disk.hung_disk import BlockableDisk
from tests.waiting import until


@pytest.mark.parametrize("ttl", ["5d", "never"])
def test_a_put_keeps_a_ttl_that_was_set_after_its_etag_was_read(server: RunningServer, ttl: str) -> None:
    url = f"/v1/kv/kept/{ttl}"
    etag = server.put(f"{url}?ttl=1h", b"old").headers["etag"]
    expires = server.call("POST", f"{url}?ttl={ttl}").headers.get("kv-expires")
    assert server.put(f"{url}?ttl=keep", b"new", If_Match=etag).status == 204
    stored = server.get(url)
    assert (stored.body, stored.headers.get("kv-expires")) == (b"new", expires)


@pytest.mark.parametrize("value", [b"text", b"100"])
def test_a_put_keeps_a_ttl_that_is_not_committed_yet(monkeypatch: pytest.MonkeyPatch, value: bytes) -> None:
    disk, prepare_write = BlockableDisk(monkeypatch), ReplicaWait.prepare_write
    arrived: list[Change] = []

    async def record(wait: ReplicaWait, change: Change) -> None:
        await prepare_write(wait, change)
        arrived.append(change)

    monkeypatch.setattr(ReplicaWait, "prepare_write", record)
    head = b" HTTP/1.1\r\nHost: localhost\r\nConnection: close\r\nIf-Match: *\r\nContent-Length: 0\r\n\r\n"
    with serving(memory_node()) as server:
        server.put("/v1/kv/a?ttl=1h", value)
        disk.unblocked.clear()
        with server.open_with(b"POST /v1/kv/a?ttl=never&copies=1" + head) as touch:
            until(lambda: len(arrived) == 1)
            with server.open_with(b"PUT /v1/kv/a?ttl=keep&copies=1" + head) as put:
                until(lambda: len(arrived) == 2)
                server.in_loop(disk.unblocked.set)
                assert [read_to_end(sock)[:12] for sock in (touch, put)] == [b"HTTP/1.1 204"] * 2
        stored = server.get("/v1/kv/a")
    assert (stored.body, stored.headers.get("kv-expires")) == (b"", None)


def test_the_openapi_document_describes_it(server: RunningServer) -> None:
    document = json.loads(server.get("/openapi.json").body)
    assert "`keep`" in document["components"]["parameters"]["ttl"]["description"]


@pytest.mark.parametrize(
    ("target", "headers", "problem"),
    [
        ("kv/kept/absent?", {"If_Match": "*"}, "precondition-failed"),
        ("kv/kept/absent?", {}, "bad-ttl"),
        ("mv/kept/absent?", {"If_Match": "*"}, "bad-ttl"),
        ("map/kept/absent?field=f&", {"If_Match": "*"}, "bad-ttl"),
    ],
)
def test_nothing_is_stored_if_there_is_no_ttl_to_keep(
    server: RunningServer, target: str, headers: dict[str, str], problem: str
) -> None:
    assert server.put(f"/v1/{target}ttl=keep", b"new", **headers).problem == problem
    assert server.get(f"/v1/{target.rstrip('?&')}").status == 404
