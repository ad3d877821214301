"""A changed secret is no reason to compute anything anew, also where a node keeps nothing on a disk."""

from contextlib import AsyncExitStack
from pathlib import Path

import pytest

from kvgossip.runtime.event_loop import run
from kvgossip.store.memory import MemoryStore
from kvgossip.store.rocks.store import RocksStore
from tests.runtime.nodes import Loopback, alive, started
from tests.runtime.peers import until
from tests.suites import long

OLD, NEW = "the old secret of all", "the new secret of all"
NONE = "no-secret"


def saved(directory: Path, old: str, step: int) -> Path | None:
    """A file with the secrets of this step: a single one stands alone, as ever. None if there was none."""
    secrets = ([old], [old, NEW], [NEW, old], [NEW])[step]
    if secrets == [NONE]:
        return None
    file = directory / f"secrets {step}"
    file.write_text("\n".join(["kvgossip-secrets", *secrets] if len(secrets) > 1 else secrets) + "\n")
    return file


@pytest.mark.parametrize(("is_on_disk", "old"), [(True, OLD), long(False, OLD), long(True, NONE)])
def test_nodes_change_the_secret_in_three_steps_and_hold_the_same_tree(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, is_on_disk: bool, old: str
) -> None:
    """In memory, each restart begins empty: a node makes digests of its own secret until it meets others."""
    reseeded: list[int] = []
    for store in (MemoryStore, RocksStore):
        reseed = store.reseed

        def counted(self: MemoryStore, seed: int, reseed: object = reseed) -> None:
            reseeded.append(self.tree.root.row_count)
            reseed(self, seed)  # type: ignore[operator]

        monkeypatch.setattr(store, "reseed", counted)

    async def main() -> None:
        def new_node(number: int, step: int) -> Loopback:
            seeds = tuple(node.peer for place, node in enumerate(nodes) if place != number)
            return Loopback(
                f"n{number}",
                seeds=seeds,
                data_dir=tmp_path / f"n{number}" if is_on_disk else None,
                secret_file=saved(tmp_path, old, step),
            )

        async with AsyncExitStack() as stack:
            nodes: list[Loopback] = []
            stacks = [await stack.enter_async_context(AsyncExitStack()) for _ in range(3)]
            for number in range(3):
                node = new_node(number, 0)
                await started(stacks[number], node)
                nodes.append(node)
            for number in range(50):
                await nodes[number % 3].write(f"k{number}", "v")
            await until(lambda: len({node.root for node in nodes}) == 1)
            root = nodes[0].root
            reseeded.clear()
            for step in (1, 2, 3):
                for number in range(3):
                    await stacks[number].aclose()
                    nodes[number] = new_node(number, step)
                    await started(stacks[number], nodes[number])
                    await until(lambda: all(alive(node) >= 3 for node in nodes))
                    await until(lambda: {node.root for node in nodes} == {root})
                    assert "refused" not in "".join(node.lines.getvalue() for node in nodes)

    run(main())
    assert not any(reseeded), "only a tree without rows was made anew"
    assert len(reseeded) <= (0 if is_on_disk else 9)
