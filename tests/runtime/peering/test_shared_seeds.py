"""Tests that nodes find each other through addresses whose meaning changes, on loopback."""

from collections.abc import Callable, Sequence
from contextlib import AsyncExitStack
from itertools import chain, cycle, repeat
from pathlib import Path
from random import Random

import pytest

from kvgossip.runtime.transport import address_recheck
from tests.middleboxes import Balancer
from tests.runtime.nodes import LoopbackNode, alive_count, start_node, start_nodes
from tests.waiting import until_async

pytestmark = pytest.mark.slow


@pytest.fixture
def quick_rechecks(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(address_recheck, "ALIAS_DELAY_S_MIN", 0.1)
    monkeypatch.setattr(address_recheck, "DELAY_S_MAX", 0.1)


def round_robin(addresses: Sequence[str]) -> Callable[[], str]:
    return cycle(addresses).__next__


def at_random(addresses: Sequence[str]) -> Callable[[], str]:
    rng = Random(1)
    return lambda: rng.choice(addresses)


def always(node: LoopbackNode) -> Callable[[], str]:
    return lambda: node.peer


async def test_new_node_that_reaches_itself_first_is_unready_until_it_has_the_data(
    stack: AsyncExitStack,
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    """``--wait-for-seeds`` stretches the wait, so that the retries fit into it on a busy host too."""
    monkeypatch.setattr("kvgossip.runtime.node.SEED_CHECK_TIMEOUT_S", 0.0)
    old = await start_node(stack, "old")
    await old.write("flag", "1")
    balancer = await stack.enter_async_context(Balancer(lambda: next(picks).peer))
    new = LoopbackNode("new", seeds=(balancer.address,), wait_for_seeds=600)
    picks = chain(repeat(new, 5), repeat(old))
    await start_nodes(stack, new)
    await until_async(lambda: new.is_ready)
    assert new.read("flag") is not None


async def test_node_that_is_its_own_seed_serves_logs_once_and_keeps_looking() -> None:
    async with AsyncExitStack() as stack:
        balancer = await stack.enter_async_context(Balancer(lambda: new.peer))
        old, new = LoopbackNode("old"), LoopbackNode("new", seeds=(balancer.address,))
        await start_nodes(stack, old, new)
        await old.write("flag", "1")
        await until_async(lambda: new.is_ready and balancer.connection_count >= 5)
        assert new.has_joined
        assert not new.unreached_seeds()
        balancer.pick = always(old)
        await until_async(lambda: new.read("flag"))
    logged = new.logged()
    assert logged.count("peer-is-self") == 1
    assert not {"peer-refused", "cluster-differs"}.intersection(logged)


@pytest.mark.parametrize(
    ("first_picks", "policy"),
    [((0, 1, 2, 3), at_random), ((1, 0, 3, 2), round_robin), ((0, 0, 2, 2), at_random)],
    ids=["each alone", "mutual pairs", "one-sided pairs"],
)
@pytest.mark.usefixtures("quick_rechecks")
async def test_new_nodes_behind_a_balancer_form_one_cluster_after_accepting_writes_apart(
    stack: AsyncExitStack, first_picks: Sequence[int], policy: Callable[[Sequence[str]], Callable[[], str]]
) -> None:
    """Each node has a port of its own on the balancer, so that the test can tell who is dialing."""
    ports = [await stack.enter_async_context(Balancer(lambda: None)) for _ in first_picks]
    nodes = [LoopbackNode(f"n{index}", seeds=(port.address,)) for index, port in enumerate(ports)]
    for port, pick in zip(ports, first_picks, strict=True):
        port.pick = lambda pick=pick: getattr(nodes[pick], "peer", None)  # type: ignore[misc]
    await start_nodes(stack, *nodes)
    group_size = 1 if first_picks == (0, 1, 2, 3) else 2
    await until_async(lambda: all(n.is_ready and alive_count(n) == group_size for n in nodes))
    await until_async(lambda: not any(node.unreached_seeds() for node in nodes))
    for index in (0, 2):
        await nodes[index].write(f"key{index}", "1")
    await until_async(lambda: sum(bool(n.read("key0") or n.read("key2")) for n in nodes) == 2 * group_size)
    assert len({node.replica.status().cluster_id for node in nodes}) == 4 // group_size
    pick_any = policy([node.peer for node in nodes])
    for port in ports:
        port.pick = pick_any
    await until_async(lambda: all(alive_count(n) == 4 and n.read("key0") and n.read("key2") for n in nodes))
    await until_async(lambda: len({node.replica.status().cluster_id for node in nodes}) == 1)


async def test_two_nodes_that_swap_addresses_find_each_other_without_seeds(tmp_path: Path) -> None:
    async with AsyncExitStack() as stack:
        first = await start_node(stack, "n1", data_dir=tmp_path / "1")
        second = await start_node(stack, "n2", data_dir=tmp_path / "2", seeds=(first.peer,))
        await until_async(lambda: alive_count(first) == alive_count(second) == 2)
        await first.write("a", "1")
        await until_async(lambda: second.is_ready and second.read("a"))
        addresses = first.peer, second.peer
    async with AsyncExitStack() as stack:
        first = LoopbackNode("n1", data_dir=tmp_path / "1", peer_listen=addresses[1])
        second = LoopbackNode("n2", data_dir=tmp_path / "2", peer_listen=addresses[0])
        await start_nodes(stack, first, second)
        await first.write("b", "2")
        await until_async(lambda: second.read("b"))
