"""The steps of the demo: start, load, partition, write to both sides, heal, resolve, repair, verify."""

import asyncio
import signal
import time
from collections import Counter
from collections.abc import AsyncIterator, Awaitable, Callable, Sequence
from contextlib import ExitStack, asynccontextmanager, closing
from dataclasses import dataclass
from random import Random
from shlex import quote

from kvgossip.lab.demo.client import REQUESTS_IN_FLIGHT, DemoClient, DemoError
from kvgossip.lab.demo.verification import ExpectedState, compare_all, find_corpus
from kvgossip.lab.demo.view import DemoView, StatusRow, open_view
from kvgossip.lab.local_cluster import ClusterError, LocalCluster
from kvgossip.runtime.event_loop import run
from kvgossip.terminal.exit_code import CommandError, ExitCode
from kvgossip.tools.remote.concurrency import for_all

NODE_COUNT = 5
FANOUT = 2
TUNING = {"mechanism": "rumors", "fanout": FANOUT, "own_fanout": FANOUT}
"""As with ``serve --fanout``. With the default fan-out, a writer would reach so few nodes by itself."""
POLL_INTERVAL_S = 0.1
WAIT_TIMEOUT_S = 120.0
"""The longest wait for the nodes to start, discover each other or converge."""
CART = "demo/cart"
"""The mv key that both sides write."""

NEW_PER_SIDE = 40
OVERWRITTEN_PER_SIDE = 60
DELETED_PER_SIDE = 30
OVERWRITTEN_ON_BOTH = 20
PUT_DELETE_CONFLICTS = 10
EDITED_FILES = 10


def run_demo(*, must_keep: bool) -> ExitCode:
    """Run the demo. It leaves no process and no file behind, unless ``must_keep`` and all went well."""
    try:
        run(_run_demo(must_keep=must_keep))
    except (DemoError, ClusterError) as error:
        raise CommandError(f"demo: {error}") from None
    except asyncio.CancelledError:
        return ExitCode.INTERRUPTED
    return ExitCode.OK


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
    """Return the writes to make during the partition. The plan is deterministic for given ``keys``.

    Some keys are written on one side only, some on both, and some are overwritten on one side and deleted on
    the other, so that last-write-wins has conflicts to resolve.
    """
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


async def _run_demo(*, must_keep: bool) -> None:
    task = asyncio.current_task()
    assert task is not None
    for signum in (signal.SIGINT, signal.SIGTERM, signal.SIGHUP):
        asyncio.get_running_loop().add_signal_handler(signum, task.cancel)
    cluster = LocalCluster(NODE_COUNT, flags=("--allow-faults",), tuning=TUNING)
    is_kept = False
    try:
        view = open_view()
        try:
            view.begin("1. Start a cluster")
            view.log(f"Starting {NODE_COUNT} nodes in {cluster.directory}")
            cluster.start()
            with ExitStack() as cleanup:
                clients = [cleanup.enter_context(closing(DemoClient(node))) for node in cluster.nodes]
                verdict = await _Scenario(view, clients).play()
        finally:
            view.close()
        print(verdict, flush=True)
        is_kept = must_keep
    finally:
        if not is_kept:
            cluster.stop()
    if is_kept:
        _print_what_to_try(cluster)


class _Scenario:
    def __init__(self, view: DemoView, clients: Sequence[DemoClient]) -> None:
        self._view = view
        self._clients = clients
        self._left = PartitionSide("left", clients[:3])
        self._right = PartitionSide("right", clients[3:])
        self._rows = [StatusRow(client.name) for client in clients]
        files, self._skipped_files = find_corpus()
        self._expected_state = ExpectedState(files)

    async def play(self) -> str:
        """Run all steps, and return the closing summary. Raises ``DemoError`` or ``ClusterError``."""
        await self._start()
        await self._load()
        await self._partition()
        await self._write_to_both_sides()
        await self._heal()
        await self._resolve()
        await self._repair(await self._miss_writes())
        return await self._verify()

    # -- steps

    async def _start(self) -> None:
        async def all_ready() -> bool:
            return all(await asyncio.gather(*(client.is_ready() for client in self._clients)))

        async def all_discovered() -> bool:
            responses = [await client.json("GET", "/v1/cluster/members") for client in self._clients]
            counts = {
                sum(member["state"] == "alive" for member in response["members"]) for response in responses
            }
            return counts == {len(self._clients)}

        await _wait_until("all nodes are ready", all_ready)
        await _wait_until("every node has discovered all its peers", all_discovered)
        self._view.log(f"All {len(self._clients)} nodes are up and have discovered each other.")
        self._view.log(f"They spread writes by gossip (rumors), with a fan-out of {FANOUT}.")
        self._view.log("The table counts entries: keys, plus tombstones not yet collected.")
        self._view.log("Its rumors are the writes that a node is still passing on.")
        await self._refresh_table()

    async def _load(self) -> None:
        files = self._expected_state.files
        first = self._clients[0]
        size = sum(path.stat().st_size for path in files.values())
        self._view.begin(f"2. Write Python's standard library to {first.name}")
        self._view.log(f"Loading {len(files):,} files ({size / 1e6:.1f} MB), one key per file.")
        for path in self._skipped_files:
            self._view.log(f"Skipped {path}, which cannot be stored within the key and value limits.")

        async def load(key: str) -> None:
            await first.put(key, files[key].read_bytes())

        started_s = time.monotonic()
        async with self._refreshing_table():
            await for_all(files, load, in_flight=REQUESTS_IN_FLIGHT)
            await first.put(CART, b"eggs", kind="mv")
        elapsed_s = time.monotonic() - started_s
        self._view.log(
            f"{first.name} acknowledged them in {elapsed_s:.1f} s ({len(files) / elapsed_s:,.0f} writes/s)."
        )
        elapsed_s = await self._wait_for_convergence(since_s=time.monotonic())
        self._view.log(f"Replication to all nodes finished {elapsed_s:.1f} s later.")
        await self._log_new_entries(since=Counter())

    async def _partition(self) -> None:
        self._view.begin("3. Partition the network and write to both sides")
        for side, other in ((self._left, self._right), (self._right, self._left)):
            names = [client.name for client in other.clients]
            for client in side.clients:
                await client.json("POST", "/v1/faults", {"drop_to": names, "drop_from": names})
        self._view.log(f"Partitioned into {self._left} | {self._right}. No message gets across.")

    async def _write_to_both_sides(self) -> None:
        changes = plan_changes(sorted(self._expected_state.files), self._left, self._right)
        context = (await self._clients[0].get_siblings(CART)).context
        async with self._refreshing_table():
            await for_all(
                changes, lambda change: change.execute(self._expected_state), in_flight=REQUESTS_IN_FLIGHT
            )
            await self._left.clients[0].put(CART, b"eggs, milk", kind="mv", context=context)
            await self._right.clients[0].put(CART, b"eggs, bread", kind="mv", context=context)
        deletes = sum(change.body is None for change in changes)
        self._view.log(
            f"Both sides stay available and accept {len(changes) - deletes} puts and {deletes} deletes."
        )
        self._view.log(
            f"{PUT_DELETE_CONFLICTS} of the deletes conflict with a put, and the later write wins."
        )
        self._view.log(f"Each side also updates {CART}, a multi-value register.")
        await self._refresh_until("each side has converged on its own data", self._have_sides_diverged)
        for side, other in ((self._left, self._right), (self._right, self._left)):
            for client in side.clients:
                if (await client.get(new_key(other, 0))).status != 404:
                    raise DemoError(f"{client.name} has a write from the other side, so the partition failed")
        dropped = await self._dropped_count()
        if not dropped:
            raise DemoError("no message was dropped, so the partition failed")
        self._view.log(f"The two sides have diverged. Messages dropped so far: {dropped:,}.")
        await self._refresh_until("the rumors have ended", lambda: _have_rumors_ended(self._rows))
        self._view.log("The rumors have ended, so anti-entropy has to find what differs.")

    async def _heal(self) -> None:
        self._view.begin("4. Heal the partition")
        before = await self._count_new_entries()
        healed_s = time.monotonic()
        for client in self._clients:
            await client.json("DELETE", "/v1/faults")
        self._view.log("The network is healed, and the two sides merge.")
        elapsed_s = await self._wait_for_convergence(since_s=healed_s)

        async def is_converged() -> bool:
            return (await self._clients[0].json("GET", "/v1/cluster/check"))["converged"] is True

        await _wait_until("/v1/cluster/check reports convergence", is_converged)
        self._view.log(f"Converged {elapsed_s:.1f} s after the heal; /v1/cluster/check confirms it.")
        await self._log_new_entries(since=before)

    async def _log_new_entries(self, *, since: Counter[str]) -> None:
        new = await self._count_new_entries() - since
        self._view.log(f"New entries: rumors {new['rumors']:,}, anti-entropy {new['anti-entropy']:,}.")

    async def _count_new_entries(self) -> Counter[str]:
        """Sum the new entries that each mechanism has delivered to the nodes."""
        counts: Counter[str] = Counter()
        for client in self._clients:
            received = (await client.json("GET", "/v1/status"))["received"]
            counts.update({mechanism: totals["entries"] for mechanism, totals in received.items()})
        return counts

    async def _resolve(self) -> None:
        self._view.begin("5. Resolve the conflict")
        client = self._right.clients[-1]
        cart = await client.get_siblings(CART)
        values = {entry.body for entry in cart.entries}
        if values != {b"eggs, milk", b"eggs, bread"}:
            raise DemoError(
                f"{CART} on {client.name} should have one sibling from each side, but has {values}"
            )
        listed = " and ".join(f'"{value.decode()}"' for value in sorted(values))
        self._view.log(f"{CART} has {len(values)} siblings: {listed}.")
        items = sorted({item for value in values for item in value.split(b", ")})
        resolved = b", ".join(items)
        await client.put(CART, resolved, kind="mv", context=cart.context)

        async def is_resolved_everywhere() -> bool:
            carts = [await other.get_siblings(CART) for other in self._clients]
            return all([entry.body for entry in siblings.entries] == [resolved] for siblings in carts)

        await _wait_until(f"{CART} is resolved on every node", is_resolved_everywhere)
        self._view.log(f'One write replaced both with "{resolved.decode()}" on every node.')
        await self._refresh_until_converged()

    async def _miss_writes(self) -> int:
        """Leave the last node without some writes whose rumors have ended. Return the values' size."""
        self._view.begin("6. Repair missed writes with the Merkle tree")
        *connected, isolated = self._clients
        writer, edits = connected[0], plan_edits(self._expected_state, connected[0])
        await isolated.json("POST", "/v1/faults", {"block": [client.name for client in connected]})
        for edit in edits:
            await edit.execute(self._expected_state)
        self._view.log(f"{isolated.name} is cut off while {len(edits)} files are edited at {writer.name}.")

        def have_edits() -> bool:
            return all(row.root is not None and row.root == self._rows[0].root for row in self._rows[:-1])

        await self._refresh_until("the connected nodes have the edits", have_edits)
        await self._refresh_until(
            "the rumors have ended", lambda: have_edits() and _have_rumors_ended(self._rows[:-1])
        )
        self._view.log("The rumors have ended, so only anti-entropy can deliver the edits.")
        return sum(len(edit.body or b"") for edit in edits)

    async def _repair(self, edited_bytes: int) -> None:
        isolated = self._clients[-1]
        stale = await compare_all([isolated], self._expected_state)
        entries_before, bytes_before = await self._count_new_entries(), await isolated.count_repair_bytes()
        await isolated.json("DELETE", "/v1/faults")
        self._view.log(
            f"{isolated.name} is reconnected. {len(stale.differences)} of its"
            f" {stale.read_count - stale.deleted_count:,} keys differ."
        )
        await self._wait_for_convergence(since_s=time.monotonic())
        repair_bytes = await isolated.count_repair_bytes() - bytes_before
        await self._log_new_entries(since=entries_before)
        self._view.log(
            f"Finding and repairing them took {repair_bytes / 1e3:,.0f} kB"
            f" (the values: {edited_bytes / 1e3:,.0f} kB)."
        )
        self._view.log(
            f"That is {repair_bytes / stale.read_bytes:.1%} of all data left after step 3"
            f" ({stale.read_bytes / 1e6:.1f} MB), uncompressed."
        )

    async def _verify(self) -> str:
        self._view.begin("7. Verify every key on every node")
        result = await compare_all(self._clients, self._expected_state)
        if result.differences:
            raise DemoError(
                f"verification failed for {len(result.differences):,} of {result.read_count:,} reads,"
                f" starting with {result.differences[0]}"
            )
        await self._refresh_until_converged()
        nodes = len(self._clients)
        keys = (result.read_count - result.deleted_count) // nodes
        self._view.log(
            f"Read {keys:,} keys from each of {nodes} nodes ({result.read_bytes / 1e6:.1f} MB in total)."
        )
        self._view.log(
            f"The {result.deleted_count // nodes:,} keys whose delete won returned 404 on every node."
        )
        self._log_collected_tombstones()
        return (
            f"Verified: all {result.read_count:,} reads match the original file or the last write (SHA-256)."
        )

    def _log_collected_tombstones(self) -> None:
        """Explain the entries that the table lacks, once all keys are verified and its roots are equal.

        Every written key has had one entry, a value or a tombstone. The figures come from the table itself,
        because the nodes may have collected more tombstones since.
        """
        written = len({*self._expected_state.all_keys(), CART})
        left = self._rows[0].entries
        if left < written:
            self._view.log(
                f"Tombstone collection removed {written - left:,} of the {written:,} entries,"
                f" leaving {left:,}."
            )

    # -- polling the nodes

    async def _refresh_table(self) -> None:
        self._rows[:] = await asyncio.gather(*(client.status_row() for client in self._clients))
        self._view.show(self._rows)

    @asynccontextmanager
    async def _refreshing_table(self) -> AsyncIterator[None]:
        """Keep the table up to date in the background. A slow node delays only its own row."""

        async def refresh_row(index: int, client: DemoClient) -> None:
            while True:
                self._rows[index] = await client.status_row()
                self._view.show(self._rows)
                await asyncio.sleep(POLL_INTERVAL_S)

        tasks = [asyncio.create_task(refresh_row(*pair)) for pair in enumerate(self._clients)]
        try:
            yield
        finally:
            for task in tasks:
                task.cancel()
            await asyncio.gather(*tasks, return_exceptions=True)

    async def _refresh_until(self, description: str, condition: Callable[[], bool]) -> None:
        async def refresh_and_check() -> bool:
            await self._refresh_table()
            return condition()

        await _wait_until(description, refresh_and_check)

    async def _refresh_until_converged(self) -> None:
        """Refresh the table until it shows the same Merkle root for all nodes, and leave it at that.

        Each node collects its tombstones by itself, at any time after the heal. Roots can therefore differ
        for a moment even without writes, and the number of entries cannot be predicted.
        """
        await self._refresh_until(
            "all nodes hold the same data",
            lambda: all(row.root is not None and row.root == self._rows[0].root for row in self._rows),
        )

    async def _wait_for_convergence(self, *, since_s: float) -> float:
        """Seconds from ``since_s`` until all nodes have the same Merkle root."""
        await self._refresh_until_converged()
        return time.monotonic() - since_s

    def _have_sides_diverged(self) -> bool:
        roots = [row.root for row in self._rows]
        split = len(self._left.clients)
        left, right = set(roots[:split]), set(roots[split:])
        return len(left) == len(right) == 1 and left != right and None not in left | right

    async def _dropped_count(self) -> int:
        total = 0
        for client in self._clients:
            faults = await client.json("GET", "/v1/faults")
            total += faults["frames_dropped_to"] + faults["frames_dropped_from"]
        return total


def _have_rumors_ended(rows: Sequence[StatusRow]) -> bool:
    return all(row.root is not None and not row.hot_rumors for row in rows)


async def _wait_until(description: str, condition: Callable[[], Awaitable[bool]]) -> None:
    deadline_s = time.monotonic() + WAIT_TIMEOUT_S
    while not await condition():
        if time.monotonic() > deadline_s:
            raise DemoError(f"timed out after {WAIT_TIMEOUT_S:.0f} s of waiting until {description}")
        await asyncio.sleep(POLL_INTERVAL_S)


def _print_what_to_try(cluster: LocalCluster) -> None:
    first, last = cluster.nodes[0].url, cluster.nodes[-1].url
    print(f"\nThe nodes are still running. Open {first}/ui, or try:")
    for line in (
        f"curl {first}/v1/kv/json/decoder.py",
        f"curl -X PUT --data-binary hello {first}/v1/kv/greeting",
        f"curl -i {last}/v1/kv/greeting",
        f"curl -i {last}/v1/mv/{CART}",
        f"curl {last}/v1/cluster/check",
    ):
        print(f"  {line}")
    pids = " ".join(str(node.process.pid) for node in cluster.nodes)
    # Use SIGKILL: a node that shuts down gracefully still writes files, which would make rm fail.
    print(f"To stop them and remove their files:\n  kill -9 {pids}; rm -r {quote(str(cluster.directory))}")
