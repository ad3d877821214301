"""Tests that a flipped bit on disk is reported, never served, and repaired from a peer."""

import asyncio
from contextlib import AsyncExitStack
from pathlib import Path

from kvgossip.errors import CorruptRowError
from kvgossip.model.crdt.value import Value
from kvgossip.store.directory.files import DATABASE
from kvgossip.store.sqlite.checksums import SUMS
from kvgossip.store.sqlite.repair import repair_directory
from tests.runtime.nodes import LoopbackNode, converged, kv, pair_on_disk, start_node
from tests.store.damage import flip_bit_in
from tests.waiting import until_async

ROWS = 400


def value_of(index: int) -> bytes:
    return f"{index} is the value ".encode() * 20


def read_all(node: LoopbackNode) -> tuple[set[int], set[int]]:
    """Return the indexes of the keys that read correctly, and of those reported as corrupt."""
    readable, corrupt = set(), set()
    for index in range(ROWS):
        try:
            entry = node.read(f"k{index}")
        except CorruptRowError as error:
            message = str(error)
            corrupt.add(index)
            if repr(kv(f"k{index}")) not in message:
                raise
        else:
            if entry is not None:
                value = entry.live(node.now().wall_ms)
                assert isinstance(value, Value)
                assert value.body == value_of(index)
                readable.add(index)
    return readable, corrupt


async def test_corrupt_rows_are_reported_and_restored_from_a_peer_after_repair(
    stack: AsyncExitStack, tmp_path: Path
) -> None:
    first, second = await pair_on_disk(stack, tmp_path / "data")
    await asyncio.gather(*(second.put(kv(f"k{index}"), Value(value_of(index))) for index in range(ROWS)))
    await until_async(lambda: converged(first, second))
    clock = second.replica.status().clock
    await second.stop()
    flip_bit_in(tmp_path / "data" / DATABASE, value_of(123))
    (tmp_path / "data" / SUMS).unlink()  # with page checksums, the node would refuse to start

    second = LoopbackNode("n2", seeds=(first.peer,), data_dir=tmp_path / "data")
    await second.start()
    readable, corrupt = read_all(second)
    assert corrupt
    assert readable | corrupt == set(range(ROWS))
    await second.stop()

    repaired = repair_directory(tmp_path / "data")
    assert {key[1:].decode() for key in repaired.lost} == {f"k{index}" for index in corrupt}
    second = await start_node(stack, "n2", seeds=(first.peer,), data_dir=tmp_path / "data")
    await until_async(lambda: converged(first, second))
    await until_async(lambda: second.replica.status().clock.ranges == clock.ranges)
    assert read_all(second) == (set(range(ROWS)), set())
    assert second.replica.status().entry_count == ROWS
