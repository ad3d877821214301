"""A node notices if a proxy removes a fragile segment from a path, and the client then escapes it."""

import asyncio
import json
import re
import socket
from itertools import product
from posixpath import normpath
from urllib.parse import unquote

import pytest

from kvgossip import AsyncClient, Client
from kvgossip.api.http.query import is_rewritten
from kvgossip.cli.main import main
from kvgossip.client.errors import InvalidArgument, RejectedError, UnexpectedResponseError
from kvgossip.client.http.connection import Connection
from kvgossip.client.http.request import Headers, HttpResponse
from kvgossip.client.http.request_encoder import RequestEncoder
from kvgossip.client.http.urls import RawText, count_fragile_segments, escape_empty_segments, target_of
from tests.api.server import memory_node, serving
from tests.waiting import DEADLINE_S


def test_dot_segments_are_always_escaped_and_empty_ones_on_request():
    for key in ("".join(letters) for size in range(1, 8) for letters in product("a./", repeat=size)):
        if not normpath(f"/v1/kv/{key}/end").startswith("/v1/kv/"):
            for name in (key, RawText(key.encode())):
                with pytest.raises(InvalidArgument, match="use a batch"):
                    target_of("kv", name)
            continue
        plain, target = f"/v1/kv/{key}", target_of("kv", key)
        escaped = escape_empty_segments(target)
        assert unquote(target) == unquote(escaped) == plain
        assert target == target_of("kv", RawText(key.encode()))
        assert (target == plain) == {".", ".."}.isdisjoint(key.split("/"))
        assert {".", ".."}.isdisjoint(target.split("/"))
        assert normpath(escaped) == escaped.removesuffix("/")
        count = count_fragile_segments(f"{target}?field=%2F%2F")
        assert count == count_fragile_segments(escaped)
        assert (count == 0) == (escaped == plain) == (normpath(plain) == plain.removesuffix("/"))
        assert not any(is_rewritten(path, str(count)) for path in (plain, target, escaped))
        assert is_rewritten(normpath(plain), str(count)) == (count > 0)
        assert is_rewritten(re.sub("/+", "/", plain), str(count)) == ("//" in plain)


def test_the_prefix_of_a_key_stays_visible_to_the_rules_of_a_proxy():
    assert target_of("kv", "/app/http://a/../b") == "/v1/kv//app/http://a/..%2Fb"


@pytest.fixture
def merged_paths(monkeypatch):
    """Merge the slashes of each request as a proxy would, and collect the paths that the client chose."""
    paths, encode = [], RequestEncoder.encode

    def merge(self, request, body, **options):
        paths.append(path := request.target.partition("?")[0])
        data = encode(self, request, body, **options)
        return data.replace(path.encode(), re.sub("/+", "/", path).encode(), 1)

    monkeypatch.setattr(RequestEncoder, "encode", merge)
    return paths


def test_each_request_starts_with_the_plain_path_and_is_applied_once(merged_paths):
    async def add_twice(url):
        async with AsyncClient(url) as kv:
            return [await kv.counter("/a").add() for _ in range(2)]

    with serving(memory_node()) as server, Client(url := f"http://127.0.0.1:{server.port}") as kv:
        assert [kv.counter("/a").add() for _ in range(2)] == [1, 2]
        assert asyncio.run(add_twice(url)) == [3, 4]
        assert merged_paths == ["/v1/kv//a", "/v1/kv/%2Fa"] * 4
        assert list(dict(kv.items())) == ["/a"]


def test_another_bad_request_is_not_repeated(monkeypatch):
    paths, encode = [], RequestEncoder.encode

    def record(self, request, body, **options):
        paths.append(request.target.partition("?")[0])
        return encode(self, request, body, **options)

    monkeypatch.setattr(RequestEncoder, "encode", record)
    with serving(memory_node()) as server, Client(f"http://127.0.0.1:{server.port}") as kv:
        with pytest.raises(RejectedError) as caught:
            kv.mv.set("/a", "value", context="invalid")
        assert (caught.value.status, paths) == (400, ["/v1/mv//a"])


@pytest.mark.parametrize(
    ("key", "remedy"), [("/a", "merge_slashes"), ("./a", "AllowEncodedSlashes"), ("a", "not a kvgossip node")]
)
def test_a_foreign_404_names_the_settings_that_the_key_needs(monkeypatch, key, remedy):
    monkeypatch.setattr(Connection, "send", lambda *_, **__: HttpResponse(404, Headers(), b""))
    with pytest.raises(UnexpectedResponseError, match=remedy):
        Client("http://127.0.0.1:1").get(key)


def test_a_node_reads_the_whole_body_before_it_rejects_a_rewritten_path():
    head = b"PUT /v1/kv/a HTTP/1.1\r\nHost: localhost\r\nKv-Fragile-Segments: 1\r\nContent-Length: 1\r\n"
    with (
        serving(memory_node()) as server,
        socket.create_connection(("127.0.0.1", server.port), DEADLINE_S) as connection,
    ):
        connection.sendall(head + b"Expect: 100-continue\r\n\r\n")
        assert connection.recv(4_096).startswith(b"HTTP/1.1 100 ")
        connection.sendall(b"x")
        assert connection.recv(4_096).startswith(b"HTTP/1.1 400 ")
        assert server.get("/v1/kv/a").status == 404


def test_a_rewritten_path_is_rejected_even_if_the_other_key_is_cached():
    with serving(memory_node()) as server:
        server.put("/v1/kv/a", b"other")
        assert server.put("/v1/kv/a", b"wrong", Kv_Fragile_Segments="1").status == 400
        for _ in range(10):
            assert server.get("/v1/kv/a").body == b"other"
            assert (
                b"a proxy removed"
                in server.call("GET", "/v1/kv/a", headers={"Kv-Fragile-Segments": "1"}).body
            )


def test_a_name_that_climbs_out_of_the_path_is_served_by_batches_and_prefixes(capfd, tmp_path):
    key = "../../billing/refund"
    with serving(memory_node()) as server, Client(url := f"http://127.0.0.1:{server.port}") as kv:
        kv.batch().set(key, "old").run()
        with pytest.raises(InvalidArgument):
            kv.set(key, "new")
        assert kv.batch().get(key).run() == ["old"]
        kv.batch().delete(key).run()
        assert kv.count() == 0
        for path in (f"mv/{key}", f"set/{key}?member=a", f"map/{key}?field=a"):
            assert server.put(f"/v1/{path}", b"").status == 201
        deletes = [{"kind": "mv"}, {"kind": "set", "member": "a"}, {"kind": "map", "field": "a"}]
        file = tmp_path / "deletes"
        file.write_text("".join(f"{json.dumps({'op': 'delete', 'key': key, **line})}\n" for line in deletes))
        for count in (3, 0):
            assert main(["export", "--url", url, "../../billing/"]) == 0
            assert capfd.readouterr().out.count(key) == count
            assert main(["batch", "--url", url, str(file)]) == 0
            capfd.readouterr()
