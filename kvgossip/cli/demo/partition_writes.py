"""Plans the writes during the partition: new keys, overwrites and deletes on both sides.

Some keys are written on one side only, some on both, and some are overwritten on one side and deleted on the
other, so that last-write-wins has conflicts to resolve.
"""

from collections.abc import Sequence
from dataclasses import dataclass
from random import Random

from kvgossip.cli.demo.client import DemoClient
from kvgossip.cli.demo.verification import ExpectedState

NEW_PER_SIDE = 40
OVERWRITTEN_PER_SIDE = 60
DELETED_PER_SIDE = 30
OVERWRITTEN_ON_BOTH = 20
PUT_DELETE_CONFLICTS = 10
EDITED_FILES = 10


@dataclass(frozen=True, slots=True)
class PartitionSide:
    name: str
    clients: Sequence[DemoClient]

    def __str__(self) -> str:
        return " ".join(client.name for client in self.clients)


@dataclass(frozen=True, slots=True)
class PlannedWrite:
    """A planned write; ``body`` is None for a delete."""

    client: DemoClient
    key: str
    body: bytes | None

    async def execute(self, expected_state: ExpectedState) -> None:
        if self.body is None:
            response = await self.client.delete(self.key)
        else:
            response = await self.client.put(self.key, self.body)
        expected_state.record(self.key, self.client.name, response, self.body)


def new_key(side: PartitionSide, number: int) -> str:
    return f"demo/{side.name}/{number}.txt"


def plan_changes(keys: Sequence[str], left: PartitionSide, right: PartitionSide) -> list[PlannedWrite]:
    """Return the writes to make during the partition. The plan is deterministic for given ``keys``."""
    shuffled = Random(1).sample(keys, len(keys))
    unused_keys = iter(shuffled)
    changes: list[PlannedWrite] = []

    def change(side: PartitionSide, key: str, body: bytes | None) -> None:
        changes.append(PlannedWrite(side.clients[len(changes) % len(side.clients)], key, body))

    def text(side: PartitionSide, key: str) -> bytes:
        return f"# {key}, as the {side.name} side wrote it during the partition\n".encode()

    for side in (left, right):
        for number in range(NEW_PER_SIDE):
            key = new_key(side, number)
            change(side, key, text(side, key))
        for _ in range(OVERWRITTEN_PER_SIDE):
            key = next(unused_keys)
            change(side, key, text(side, key))
        for _ in range(DELETED_PER_SIDE):
            change(side, next(unused_keys), None)
    for _ in range(OVERWRITTEN_ON_BOTH):
        key = next(unused_keys)
        for side in (left, right):
            change(side, key, text(side, key))
    for number in range(PUT_DELETE_CONFLICTS):
        key = next(unused_keys)
        put_side, delete_side = (left, right) if number % 2 else (right, left)
        change(put_side, key, text(put_side, key))
        change(delete_side, key, None)
    return changes


def plan_edits(state: ExpectedState, writer: DemoClient) -> list[PlannedWrite]:
    """Return writes that replace the first line of some files which the partition has left unchanged."""
    keys = Random(1).sample(sorted(state.files.keys() - state.writes.keys()), EDITED_FILES)
    return [
        PlannedWrite(writer, key, b"# edited\n" + state.files[key].read_bytes().partition(b"\n")[2])
        for key in keys
    ]
