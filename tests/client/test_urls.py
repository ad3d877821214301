"""Paths hide their fragile segments from proxies, and a node notices if one is removed nevertheless."""

import re
from itertools import product
from posixpath import normpath
from urllib.parse import unquote

from kvgossip.api.http.query import is_rewritten
from kvgossip.client.http.urls import RawText, count_fragile_segments, target_of
from tests.api.server import memory_node, serving


def test_only_keys_that_normalization_would_change_are_escaped_and_counted():
    for key in ("".join(letters) for size in range(1, 8) for letters in product("a./", repeat=size)):
        plain, target = f"/v1/kv/{key}", target_of("kv", key)
        assert unquote(target) == plain
        assert target == target_of("kv", RawText(key.encode()))
        assert normpath(target) == target.removesuffix("/")
        count = count_fragile_segments(f"{target}?field=%2F%2F")
        assert (count == 0) == (target == plain) == (normpath(plain) == plain.removesuffix("/"))
        assert not is_rewritten(target, str(count))
        assert not is_rewritten(plain, str(count))
        assert is_rewritten(normpath(plain), str(count)) == (count > 0)
        assert is_rewritten(re.sub("/+", "/", plain), str(count)) == ("//" in plain)


def test_the_prefix_of_a_key_stays_visible_to_the_rules_of_a_proxy():
    assert target_of("kv", "app/http://a/../b") == "/v1/kv/app/http:/%2Fa/..%2Fb"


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
