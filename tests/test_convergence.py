"""A failed check in a helper shows its values, and a failed convergence check names the keys."""

import asyncio
from contextlib import AsyncExitStack

import pytest

from tests.api.server import memory_node, serving
from tests.convergence import differing_at, differing_keys
from tests.replica.stores import assert_converged, kv, synced_pair
from tests.runtime.nodes import LoopbackNode, converged, start_nodes


def test_an_assertion_in_a_helper_shows_its_values() -> None:
    peer, _ = synced_pair(1)
    with pytest.raises(AssertionError, match="assert None is not None"):
        peer.purge(kv("absent"))


def test_only_the_first_differing_keys_are_named() -> None:
    assert differing_keys([("a", {"k": 1}), ("b", {"k": 1})]) == "no key differs"
    assert differing_keys([("a", {"k": 1, "same": 0}), ("b", {"k": 2, "new": 1, "same": 0})]) == (
        "2 keys differ: k (a against b), new (missing at a)"
    )
    report = differing_keys([("a", {str(index) * 500: 1 for index in range(1_000)}), ("b", {})])
    assert report.startswith("1000 keys differ")
    assert len(report) < 500


def test_stores_that_differ_name_the_key() -> None:
    a, b = synced_pair(3)
    assert_converged(a, b)
    a.put("extra")
    with pytest.raises(AssertionError, match=r"1 key differs: kv/extra \(missing at node2:1\)"):
        assert_converged(a, b)


def test_nodes_that_differ_name_the_key() -> None:
    async def main() -> None:
        async with AsyncExitStack() as stack:
            first, second = LoopbackNode("n1"), LoopbackNode("n2")
            await start_nodes(stack, first, second)
            assert converged(first, second)
            await first.write("extra", "v")
            assert not converged(first, second)
            assert "1 key differs: kv/extra (missing at n2)" in repr(converged(first, second))

    asyncio.run(main())


@pytest.mark.slow
def test_servers_that_differ_name_the_keys_of_each_type() -> None:
    with serving(memory_node()) as first, serving(memory_node()) as second:
        for server, value in ((first, b"1"), (second, b"2")):
            server.call("PUT", "/v1/kv/same", b"v")
            server.call("PUT", "/v1/kv/changed", value)
        for target in ("/v1/mv/cart", "/v1/set/tags?member=a", "/v1/map/user?field=a"):
            assert first.call("PUT", target, b"").status < 300
        report = differing_at(f"127.0.0.1:{server.port}" for server in (first, second))
    assert "4 keys differ" in report
    for key in ("kv/changed", "mv/cart", "set/tags", "map/user"):
        assert key in report
