"""Tests that rotating the secret does not rebuild the Merkle tree, even on in-memory nodes."""

from contextlib import AsyncExitStack
from pathlib import Path

import pytest

from kvgossip.runtime.event_loop import run
from kvgossip.store.memory import MemoryStore
from kvgossip.store.sqlite.store import SqliteStore
from tests.runtime.nodes import LoopbackNode, alive_count, start_nodes
from tests.waiting import until_async

OLD, NEW = "the old secret of all", "the new secret of all"
NONE = "no-secret"


def write_secret_file(directory: Path, old: str, step: int) -> Path | None:
    """Write the secret file for a rotation step. Return None if that step has no secret."""
    secrets = ([old], [old, NEW], [NEW, old], [NEW])[step]
    if secrets == [NONE]:
        return None
    file = directory / f"secrets {step}"
    file.write_text("\n".join(["kvgossip-secrets", *secrets] if len(secrets) > 1 else secrets) + "\n")
    return file


@pytest.mark.slow
@pytest.mark.parametrize(("is_on_disk", "old"), [(False, OLD), (True, OLD), (True, NONE)])
def test_three_step_rotation_keeps_the_merkle_tree(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, is_on_disk: bool, old: str
) -> None:
    """An in-memory node restarts empty, and derives its digest seed from its secret until it joins."""
    reseeded: list[int] = []
    for store in (MemoryStore, SqliteStore):
        reseed = store.reseed

        def counting_reseed(self: MemoryStore, seed: int, reseed: object = reseed) -> None:
            reseeded.append(self.tree.root.row_count)
            reseed(self, seed)  # type: ignore[operator]

        monkeypatch.setattr(store, "reseed", counting_reseed)

    async def main() -> None:
        def new_node(index: int, step: int) -> LoopbackNode:
            seeds = tuple(node.peer for position, node in enumerate(nodes) if position != index)
            return LoopbackNode(
                f"n{index}",
                seeds=seeds,
                data_dir=tmp_path / f"n{index}" if is_on_disk else None,
                secret_file=write_secret_file(tmp_path, old, step),
            )

        async with AsyncExitStack() as stack:
            nodes: list[LoopbackNode] = []
            stacks = [await stack.enter_async_context(AsyncExitStack()) for _ in range(3)]
            for index in range(3):
                node = new_node(index, 0)
                await start_nodes(stacks[index], node)
                nodes.append(node)
            for index in range(50):
                await nodes[index % 3].write(f"k{index}", "v")
            await until_async(lambda: len({node.root for node in nodes}) == 1)
            root = nodes[0].root
            reseeded.clear()
            for step in (1, 2, 3):
                for index in range(3):
                    await stacks[index].aclose()
                    nodes[index] = new_node(index, step)
                    await start_nodes(stacks[index], nodes[index])
                    await until_async(lambda: all(alive_count(node) >= 3 for node in nodes))
                    await until_async(lambda: {node.root for node in nodes} == {root})
                    assert "refused" not in "".join(node.lines.getvalue() for node in nodes)

    run(main())
    assert not any(reseeded), "only a tree without rows was rebuilt"
    assert len(reseeded) <= (0 if is_on_disk else 9)
