"""Whole nodes: they start alone, find each other, converge, and keep what they acknowledged."""

import asyncio
import threading
from contextlib import AsyncExitStack
from pathlib import Path

import pytest

from kvgossip.errors import CommitRefusedError, StoreFullError
from kvgossip.model.crdt.counter import CounterEntry
from kvgossip.model.crdt.value import Value
from kvgossip.node.interface.results import Refusal, Refused, Written
from kvgossip.node.interface.status import Checked
from kvgossip.node.write_path.operations import Add
from kvgossip.runtime import node as node_module
from kvgossip.runtime.event_loop import run
from kvgossip.runtime.settings import SettingsError
from kvgossip.store.interface import Batch
from kvgossip.store.memory import MemoryStore
from tests.runtime.nodes import Loopback, alive, cluster, cut, kv, pair_on_disk, started
from tests.runtime.peers import until


def test_a_node_alone_takes_writes_and_shows_them() -> None:
    async def main() -> None:
        async with AsyncExitStack() as stack:
            node = Loopback("alone")
            assert not node.is_ready
            await started(stack, node)
            assert node.is_ready
            written = await node.write("a", "1")
            assert written.created
            entry = node.read("a")
            assert entry is not None
            assert entry.dots() == (written.dot,)
            checked = await node.check()
            assert checked.converged

    run(main())


@pytest.mark.long
def test_three_nodes_converge_by_rumor_and_after_a_cut_by_exchange() -> None:
    async def main() -> None:
        async with AsyncExitStack() as stack:
            one, two, three = nodes = await cluster(stack, 3)
            await asyncio.gather(*(one.write(f"k{number}", "before") for number in range(50)))
            await until(lambda: one.root == two.root == three.root)
            cut([one], [two, three])
            await one.write("k1", "alone")
            await two.write("k2", "together")
            await until(lambda: three.root == two.root)
            assert one.root != two.root
            faults = one.faults
            assert faults is not None
            await until(lambda: faults.frames_dropped_to > 0)
            cut(nodes)
            await until(lambda: one.root == two.root == three.root, timeout_s=15)
            for node in nodes:
                assert node.counters()["internal_errors"] == 0
                assert b"alone" in str(node.read("k1")).encode()

    run(main())


def test_a_restart_from_a_data_directory_keeps_what_was_acknowledged(tmp_path: Path) -> None:
    async def main() -> None:
        node = Loopback("n1", data_dir=tmp_path / "data")
        await node.start()
        for number in range(20):
            await node.write(f"k{number}", "v")
        before = node.replica.status()
        await node.stop()
        again = Loopback("n1", data_dir=tmp_path / "data")
        await again.start()
        after = again.replica.status()
        assert after.root == before.root
        assert after.replica == before.replica
        assert after.generation == before.generation + 1
        held = {dot for i in range(20) if (entry := again.read(f"k{i}")) for dot in entry.dots()}
        assert (await again.write("k0", "w")).dot not in held
        await again.stop()

    run(main())


def test_a_stop_finishes_the_writes_in_flight_and_refuses_new_ones(tmp_path: Path) -> None:
    async def main() -> None:
        node = Loopback("n1", data_dir=tmp_path / "data")
        await node.start()
        writes = [asyncio.create_task(node.put(kv(f"k{number}"), Value(b"v"))) for number in range(100)]
        await asyncio.sleep(0)
        stopping = asyncio.create_task(node.stop())
        await asyncio.sleep(0)
        assert not node.is_ready
        late = await node.put(kv("late"), Value(b"v"))
        assert isinstance(late, Refused)
        await stopping
        assert all(isinstance(result, Written) for result in await asyncio.gather(*writes))
        again = Loopback("n1", data_dir=tmp_path / "data")
        await again.start()
        assert again.replica.status().entry_count == 100
        await again.stop()

    run(main())


def test_a_stop_ends_although_the_disk_hangs(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(node_module, "SETTLE_TIMEOUT_S", 0.2)
    monkeypatch.setattr(node_module, "WRITER_TIMEOUT_S", 0.2)
    released = threading.Event()

    async def main() -> None:
        node = Loopback("n1")
        await node.start()
        monkeypatch.setattr(node._store, "write", lambda batch: released.wait(10))
        write = asyncio.create_task(node.put(kv("a"), Value(b"v")))
        await asyncio.sleep(0)
        async with asyncio.timeout(3):
            await node.stop()
        result = await write
        assert isinstance(result, Refused)
        assert result.reason is Refusal.OUTCOME_UNKNOWN
        assert "stop-hung" in node.logged()

    try:
        run(main())
    finally:
        released.set()


def test_a_node_whose_log_lost_records_writes_under_a_new_id(tmp_path: Path) -> None:
    async def main() -> None:
        node = Loopback("n1", data_dir=tmp_path / "data")
        await node.start()
        first = await node.write("a", "v")
        await node.stop()
        (tmp_path / "data" / "LOST-LOG").write_text("Corruption: for this test")
        for _ in range(2):
            again = Loopback("n1", data_dir=tmp_path / "data")
            await again.start()
            assert again.replica.writer != first.dot.writer
            assert again.read("a") is not None
            await again.stop()
        assert "log-lost" not in again.logged()  # it was told at the first start, and is over

    run(main())


def test_a_stop_hands_fresh_news_to_a_peer() -> None:
    async def main() -> None:
        async with AsyncExitStack() as stack:
            one, two = Loopback("n1"), Loopback("n2")
            await started(stack, one)
            two = Loopback("n2", seeds=(one.peer,))
            await two.start()
            await until(lambda: alive(one) == alive(two) == 2)
            await asyncio.gather(*(two.write(f"k{number}", "v") for number in range(300)))
            root = two.root
            await two.stop()
            await until(lambda: one.root == root)

    run(main())


def test_a_commit_that_fails_refuses_its_writes_and_the_next_one_works(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    async def main() -> None:
        async with AsyncExitStack() as stack:
            node = Loopback("n1")
            await started(stack, node)

            def full(batch: Batch) -> None:
                raise StoreFullError("no space")

            with monkeypatch.context() as patch:
                patch.setattr(node._store, "write", full)
                for _ in range(3):
                    refused = await node.put(kv("a"), Value(b"v"))
                    assert isinstance(refused, Refused)
                    assert refused.reason is Refusal.DISK_FULL
            await node.write("a", "v")
            assert node.logged().count("commit-failed") == 1
            assert "commits-again" in node.logged()

    run(main())


def test_a_start_on_a_disk_that_refuses_serves_reads_until_it_does_not(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    async def main() -> None:
        def refuse(store: MemoryStore, batch: Batch) -> None:
            raise CommitRefusedError("not now")

        async with AsyncExitStack() as stack:
            node = Loopback("n1")
            with monkeypatch.context() as patch:
                patch.setattr(MemoryStore, "write", refuse)
                await started(stack, node)
                assert node.is_ready
                assert node.replica.get(kv("a")) is None
                refused = await node.put(kv("a"), Value(b"v"))
                assert isinstance(refused, Refused)
                assert "not now" in refused.detail
                assert "does not talk to its peers" in str(node.replica.read_only_because)
                assert await node.check() == Checked(())
            await until(lambda: node.replica.read_only_because is None)
            await node.write("a", "v")

    run(main())


def test_a_restarted_node_is_found_again_under_its_old_address(tmp_path: Path) -> None:
    async def main() -> None:
        async with AsyncExitStack() as stack:
            one, two = await pair_on_disk(stack, tmp_path / "data")
            place = two.peer
            await two.stop()
            await one.write("meanwhile", "v")
            again = Loopback("n2", data_dir=tmp_path / "data", peer_listen=place)  # and no seeds
            await started(stack, again)
            await until(lambda: again.root == one.root)

    run(main())


def test_a_seed_that_is_the_node_itself_or_does_not_resolve_does_no_harm() -> None:
    async def main() -> None:
        async with AsyncExitStack() as stack:
            one = Loopback("n1")
            await started(stack, one)
            place = one.peer
            port = place.rpartition(":")[2]
            two = Loopback("n2", seeds=("no-such-host.invalid:1", f"localhost:{port}", place))
            await started(stack, two)
            await until(lambda: alive(one) == alive(two) == 2)
            await one.write("a", "v")
            await until(lambda: one.root == two.root)

    run(main())


def test_a_trace_names_each_dot_once_it_is_visible(tmp_path: Path) -> None:
    async def main() -> None:
        node = Loopback("n1", trace=tmp_path / "trace")
        await node.start()
        written = [await node.write(f"k{number}", "v") for number in range(5)]
        await node.stop()
        lines = (tmp_path / "trace").read_text().splitlines()
        assert [line.split()[0] for line in lines] == [str(result.dot) for result in written]
        times = [int(line.split()[1]) for line in lines]
        assert times == sorted(times)

    run(main())


def test_a_taken_port_is_an_error_of_one_line() -> None:
    async def main() -> None:
        async with AsyncExitStack() as stack:
            one = Loopback("n1")
            await started(stack, one)
            with pytest.raises(SettingsError, match="peer-listen") as caught:
                await Loopback("n2", peer_listen=one.peer).start()
            assert "\n" not in str(caught.value)

    run(main())


@pytest.mark.long
def test_a_restart_goes_on_with_its_part_of_each_counter(tmp_path: Path) -> None:
    """Each further part costs 48 bytes in each number, for good."""

    async def main() -> None:
        async with AsyncExitStack() as stack:
            one, two = await pair_on_disk(stack, tmp_path)
            for _ in range(3):
                (added,) = await two.change([Add(kv("visits"), 1)])
                assert isinstance(added, Written)
                await two.stop()
                two = Loopback("n2", seeds=(one.peer,), data_dir=tmp_path, peer_listen=two.peer)
                await two.start()
            await two.change([Add(kv("visits"), 1)])
            found = two.read("visits")
            assert isinstance(found, CounterEntry)
            assert len(found.parts) == 1
            await two.stop()

    run(main())
