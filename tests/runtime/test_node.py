"""Tests complete nodes: startup, convergence, durability and shutdown."""

import asyncio
import threading
from contextlib import AsyncExitStack
from pathlib import Path

import pytest

from kvgossip.errors import CommitRefusedError, StoreFullError
from kvgossip.model.crdt.counter import CounterEntry
from kvgossip.model.crdt.value import Value
from kvgossip.replica.interface.results import Rejected, RejectReason, Written
from kvgossip.replica.interface.status import ConvergenceReport
from kvgossip.replica.writes.operations import Increment
from kvgossip.runtime import graceful_leave
from kvgossip.runtime import node as node_module
from kvgossip.runtime.event_loop import run
from kvgossip.runtime.settings import SettingsError
from kvgossip.store.interface import CommitBatch
from kvgossip.store.memory import MemoryStore
from tests.runtime.nodes import (
    LoopbackNode,
    alive_count,
    converged,
    kv,
    pair_on_disk,
    partition,
    start_cluster,
    start_node,
    start_nodes,
)
from tests.waiting import DEADLINE_S, until_async


async def test_standalone_node_serves_writes_and_reads(stack: AsyncExitStack) -> None:
    node = LoopbackNode("alone")
    assert not node.is_ready
    await start_nodes(stack, node)
    assert node.is_ready
    written = await node.write("a", "1")
    assert written.created
    entry = node.read("a")
    assert entry is not None
    assert entry.dots() == (written.dot,)
    checked = await node.check()
    assert checked.converged


@pytest.mark.slow
async def test_nodes_converge_by_gossip_and_by_anti_entropy_after_a_partition(stack: AsyncExitStack) -> None:
    first, second, third = nodes = await start_cluster(stack, 3)
    await asyncio.gather(*(first.write(f"k{index}", "before") for index in range(50)))
    await until_async(lambda: converged(first, second, third))
    partition([first], [second, third])
    await first.write("k1", "alone")
    await second.write("k2", "together")
    await until_async(lambda: converged(third, second))
    assert first.root != second.root
    faults = first.faults
    assert faults is not None
    await until_async(lambda: faults.frames_dropped_to > 0)
    partition(nodes)
    await until_async(lambda: converged(first, second, third))
    for node in nodes:
        assert node.counters()["internal_errors"] == 0
        assert b"alone" in str(node.read("k1")).encode()


async def test_acknowledged_writes_survive_a_restart(tmp_path: Path) -> None:
    node = LoopbackNode("n1", data_dir=tmp_path / "data")
    await node.start()
    for index in range(20):
        await node.write(f"k{index}", "v")
    before = node.replica.status()
    await node.stop()
    restarted = LoopbackNode("n1", data_dir=tmp_path / "data")
    await restarted.start()
    after = restarted.replica.status()
    assert after.root == before.root
    assert after.replica == before.replica
    assert after.generation == before.generation + 1
    stored_dots = {dot for i in range(20) if (entry := restarted.read(f"k{i}")) for dot in entry.dots()}
    assert (await restarted.write("k0", "w")).dot not in stored_dots
    await restarted.stop()


async def test_stop_finishes_pending_writes_and_rejects_new_ones(tmp_path: Path) -> None:
    node = LoopbackNode("n1", data_dir=tmp_path / "data")
    await node.start()
    writes = [asyncio.create_task(node.put(kv(f"k{index}"), Value(b"v"))) for index in range(100)]
    await asyncio.sleep(0)
    stopping = asyncio.create_task(node.stop())
    await asyncio.sleep(0)
    assert not node.is_ready
    late = await node.put(kv("late"), Value(b"v"))
    assert isinstance(late, Rejected)
    await stopping
    assert all(isinstance(result, Written) for result in await asyncio.gather(*writes))
    restarted = LoopbackNode("n1", data_dir=tmp_path / "data")
    await restarted.start()
    assert restarted.replica.status().entry_count == 100
    await restarted.stop()


def test_stop_returns_even_if_the_disk_hangs(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(graceful_leave, "PENDING_WRITES_TIMEOUT_S", 0.2)
    monkeypatch.setattr(node_module, "WRITER_TIMEOUT_S", 0.2)
    released = threading.Event()

    async def main() -> None:
        node = LoopbackNode("n1")
        await node.start()
        monkeypatch.setattr(node._store, "write", lambda batch: released.wait())
        write = asyncio.create_task(node.put(kv("a"), Value(b"v")))
        await asyncio.sleep(0)
        async with asyncio.timeout(DEADLINE_S):
            await node.stop()
        result = await write
        assert isinstance(result, Rejected)
        assert result.reason is RejectReason.OUTCOME_UNKNOWN
        assert "stop-hung" in node.logged()

    try:
        run(main())
    finally:
        released.set()


@pytest.mark.parametrize("error", [StopIteration, ValueError])
async def test_a_transaction_that_raises_is_not_reported_as_successful(error: type[Exception]) -> None:
    def body(transaction):
        raise error

    node = LoopbackNode("n1")
    await node.start()
    reply = asyncio.get_running_loop().create_future()
    node.begin_transaction(body, reply.set_result)
    result = await reply
    await node.stop()
    assert isinstance(result, Rejected)
    assert result.reason is RejectReason.OUTCOME_UNKNOWN


@pytest.mark.slow
async def test_a_node_whose_log_lost_records_writes_under_a_new_id(tmp_path: Path) -> None:
    node = LoopbackNode("n1", data_dir=tmp_path / "data")
    await node.start()
    first = await node.write("a", "v")
    await node.stop()
    (tmp_path / "data" / "LOST-LOG").write_text("Corruption: for this test")
    for _ in range(2):
        restarted = LoopbackNode("n1", data_dir=tmp_path / "data")
        await restarted.start()
        assert restarted.replica.group_commit.writer.id != first.dot.writer
        assert restarted.read("a") is not None
        await restarted.stop()
    assert "log-lost" not in restarted.logged()  # logged only on the first restart


@pytest.mark.slow
async def test_failed_commit_rejects_its_writes_and_the_next_succeeds(
    stack: AsyncExitStack,
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    node = await start_node(stack, "n1")

    def full(batch: CommitBatch) -> None:
        raise StoreFullError("no space")

    with monkeypatch.context() as patch:
        patch.setattr(node._store, "write", full)
        for _ in range(3):
            result = await node.put(kv("a"), Value(b"v"))
            assert isinstance(result, Rejected)
            assert result.reason is RejectReason.DISK_FULL
    await node.write("a", "v")
    assert node.logged().count("commit-failed") == 1
    assert "commits-again" in node.logged()


@pytest.mark.slow
async def test_node_started_on_a_failing_disk_is_read_only_until_it_recovers(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    def refuse(store: MemoryStore, batch: CommitBatch) -> None:
        raise CommitRefusedError("not now")

    async with AsyncExitStack() as stack:
        node = LoopbackNode("n1")
        with monkeypatch.context() as patch:
            patch.setattr(MemoryStore, "write", refuse)
            await start_nodes(stack, node)
            assert node.is_ready
            assert node.replica.rows.get(kv("a")) is None
            result = await node.put(kv("a"), Value(b"v"))
            assert isinstance(result, Rejected)
            assert "not now" in result.detail
            assert "its peers" in str(node.replica.admission.read_only_reason)
            assert await node.check() == ConvergenceReport(())
        await until_async(lambda: node.replica.admission.read_only_reason is None)
        await node.write("a", "v")


@pytest.mark.slow
async def test_a_restarted_node_is_found_again_under_its_old_address(
    stack: AsyncExitStack, tmp_path: Path
) -> None:
    first, second = await pair_on_disk(stack, tmp_path / "data")
    address = second.peer
    await second.stop()
    await first.write("meanwhile", "v")
    restarted = LoopbackNode("n2", data_dir=tmp_path / "data", peer_listen=address)  # and no seeds
    await start_nodes(stack, restarted)
    await until_async(lambda: converged(restarted, first))


async def test_a_seed_that_is_the_node_itself_or_does_not_resolve_does_no_harm(stack: AsyncExitStack) -> None:
    first = await start_node(stack, "n1")
    address = first.peer
    port = address.rpartition(":")[2]
    second = await start_node(stack, "n2", seeds=("no-such-host.invalid:1", f"localhost:{port}", address))
    await until_async(lambda: alive_count(first) == alive_count(second) == 2)
    await first.write("a", "v")
    await until_async(lambda: converged(first, second))


async def test_a_trace_names_each_dot_once_it_is_visible(tmp_path: Path) -> None:
    node = LoopbackNode("n1", trace=tmp_path / "trace")
    await node.start()
    written = [await node.write(f"k{index}", "v") for index in range(5)]
    await node.stop()
    lines = (tmp_path / "trace").read_text().splitlines()
    assert [line.split()[0] for line in lines] == [str(result.dot) for result in written]
    times = [int(line.split()[1]) for line in lines]
    assert times == sorted(times)


async def test_port_in_use_raises_a_one_line_error(stack: AsyncExitStack) -> None:
    first = await start_node(stack, "n1")
    with pytest.raises(SettingsError, match="peer-listen") as caught:
        await LoopbackNode("n2", peer_listen=first.peer).start()
    assert "\n" not in str(caught.value)


@pytest.mark.slow
async def test_restarted_node_reuses_its_counter_shard(stack: AsyncExitStack, tmp_path: Path) -> None:
    """Each additional shard permanently adds 48 bytes to a counter."""
    first, second = await pair_on_disk(stack, tmp_path)
    for _ in range(3):
        (added,) = await second.change([Increment(kv("visits"), 1)])
        assert isinstance(added, Written)
        await second.stop()
        second = LoopbackNode("n2", seeds=(first.peer,), data_dir=tmp_path, peer_listen=second.peer)
        await second.start()
    await second.change([Increment(kv("visits"), 1)])
    counter = second.read("visits")
    assert isinstance(counter, CounterEntry)
    assert len(counter.shards) == 1
    await second.stop()
