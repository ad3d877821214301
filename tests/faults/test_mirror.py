"""A mirror between real clusters under writes survives its own crash, that of any node, and a cut link."""

import asyncio
import subprocess
import sys
from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from pathlib import Path
from random import Random

import pytest

from kvgossip.lab.local_cluster import NodeProcess
from kvgossip.model.ids import CLIENT_KINDS
from kvgossip.terminal.exit_code import CommandError
from kvgossip.tools.remote.current_values import read_range
from kvgossip.tools.remote.nodes import Nodes
from tests.faults.calls import call, converged
from tests.faults.conftest import MakeCluster
from tests.faults.forked_nodes import start_and_wait
from tests.middleboxes import CHUNK_BYTES, Tap, running
from tests.waiting import DEADLINE_S, until

pytestmark = [pytest.mark.slow, pytest.mark.root]


class Link(Tap):
    """While it is cut, it closes each connection that carries data."""

    is_cut = False
    dropped_count = 0

    async def _copy(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        try:
            while data := await reader.read(CHUNK_BYTES):
                if self.is_cut:
                    self.dropped_count += 1
                    break
                writer.write(data)
        finally:
            writer.close()


class Workload:
    """Writes every data type at the source. Each fault follows a burst that is still being mirrored."""

    def __init__(self, sources: Sequence[NodeProcess], destinations: Sequence[NodeProcess]) -> None:
        self.sources, self.destinations = sources, destinations
        self.total = 0
        self._rng = Random(1)

    def write_burst(self) -> None:
        for _ in range(8):
            node, name = self._rng.choice(alive(self.sources)), self._rng.randrange(6)
            method = self._rng.choice(["PUT", "PUT", "DELETE"])
            body = str(self.total).encode() if method == "PUT" else None
            for target in (
                f"kv/app/{name}",
                f"mv/app/{name}",
                f"map/app/m?field={name}",
                f"kv/private/{name}",
            ):
                assert call(node, method, f"/v1/{target}", body).status < 300
            assert call(node, method, f"/v1/set/app/s?member={name}").status < 300
            for counter in ("kv/app/total?add=1", "map/app/m?field=total&add=1"):
                assert call(node, "POST", f"/v1/{counter}").status == 200
            self.total += 1

    def wait_for_progress(self) -> None:
        """Wait until a new write has reached the destination."""
        marker = f"/v1/kv/app/marker-{self.total}"
        assert call(alive(self.sources)[0], "PUT", f"{marker}?ttl=1h", b"x").status < 300
        until(
            lambda: call(alive(self.destinations)[0], "GET", marker).status == 200,
            "the write is mirrored",
        )

    def is_mirrored(self) -> bool:
        """True if every destination node has the prefix of every source node, and nothing else."""
        try:
            copies = [contents(node, "app/") for node in self.sources]
            copies += [contents(node, "") for node in self.destinations]
        except CommandError:
            return False
        return all(copy == copies[0] for copy in copies)


def alive(nodes: Sequence[NodeProcess]) -> list[NodeProcess]:
    return [node for node in nodes if node.process.poll() is None]


def contents(node: NodeProcess, prefix: str) -> dict[bytes, object]:
    return {
        key: set(state.values)
        for kind in CLIENT_KINDS
        for key, state in read_range(Nodes(node.url), kind, prefix)
    }


def wait_until_formed(nodes: Sequence[NodeProcess]) -> None:
    """Replicate a first write. Until then, a ready node may still bootstrap or change its cluster ID."""
    for node in nodes:
        node.wait_ready(DEADLINE_S)
    until(lambda: call(nodes[0], "DELETE", "/v1/kv/first").status == 204, "a write is accepted")
    until(
        lambda: converged(nodes) and all(call(node, "GET", "/readyz").body == b"ok\n" for node in nodes),
        "the cluster has formed",
    )


@contextmanager
def mirroring(flags: Sequence[str]) -> Iterator[None]:
    """Run a mirror, and end it with SIGKILL."""
    with subprocess.Popen(
        [sys.executable, "-m", "kvgossip", "mirror", "--prefix", "app/", *flags]
    ) as process:
        try:
            yield
            assert process.poll() is None
        finally:
            process.kill()


def test_prefixes_end_equal_after_crashes_and_a_cut_link(make_cluster: MakeCluster, tmp_path: Path) -> None:
    source, destination = make_cluster(2), make_cluster(2)
    nodes = [*source.nodes, *destination.nodes]
    source.start()
    destination.start()
    wait_until_formed(source.nodes)
    wait_until_formed(destination.nodes)
    workload = Workload(source.nodes, destination.nodes)
    workload.write_burst()
    links = [Link(node.api) for node in source.nodes]
    with running(links):
        flags = ["--from", ",".join(link.address for link in links), "--state-file", str(tmp_path / "state")]
        flags += ["--to", ",".join(node.url for node in destination.nodes)]
        with mirroring(flags):
            workload.wait_for_progress()
            workload.write_burst()
        workload.write_burst()
        with mirroring(flags):
            workload.wait_for_progress()
            for node in nodes:
                workload.write_burst()
                node.kill()
                workload.write_burst()
                workload.wait_for_progress()
                start_and_wait(node)

            for link in links:
                link.is_cut = True
            workload.write_burst()
            until(lambda: all(link.dropped_count for link in links), "both links were tried")
            assert not workload.is_mirrored()
            for link in links:
                link.is_cut = False
            until(workload.is_mirrored, "the prefixes are equal")
    for node in destination.nodes:
        for counter in ("kv/app/total", "map/app/m?field=total"):
            assert int(call(node, "GET", f"/v1/{counter}").body) == workload.total
