"""Real nodes at the sites of ``sites.py``, with TLS, data directories and one zone per site.

The data is generated once. Each start of the cluster begins with copies of that directory.
"""

import json
import shutil
import time
import uuid
from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import ExitStack, contextmanager
from http.client import HTTPConnection
from pathlib import Path
from random import Random
from typing import Any

from bench.harness.checkout import use_checkout
from bench.harness.prefilled_store import fill_directory, name_of, record_cluster
from bench.wide_area.cases import WanCase
from bench.wide_area.sites import Sites
from kvgossip.lab.local_cluster import LocalCluster, NodeProcess

MARKER = "updated_at"
"""Occurs exactly once in each value that ``make_record`` returns."""
START_TIMEOUT_S = 90.0
REQUEST_TIMEOUT_S = 60.0
IDLE_S_MAX = 5.0
BATCH_LINES = 1_000
SAMPLE_KEYS = 100
POLL_S = 0.04

_COUNTING_NODE = Path(__file__).with_name("counting_node.py")
_WORDS = "north south red green blue small large open closed paid trial admin guest mobile desktop"


def make_record(rng: Random) -> bytes:
    """A JSON value of about 250 bytes. Its random UUID keeps it from compressing unrealistically well."""
    words = _WORDS.split()
    record = {
        "id": str(uuid.UUID(int=rng.getrandbits(128))),
        "user": f"user{rng.randrange(10**5)}@example.org",
        "plan": rng.choice(words),
        "tags": rng.sample(words, 3),
        "visits": rng.randrange(1_000),
        MARKER: f"2026-12-{rng.randrange(1, 29):02}T{rng.randrange(24):02}:{rng.randrange(60):02}:00Z",
        "settings": {"theme": rng.choice(words), "newsletter": rng.random() < 0.5, "language": "en"},
    }
    return json.dumps(record).encode()


def wait_until(condition: Callable[[], bool], timeout_s: float) -> bool:
    """Poll ``condition`` until it is true. Return False on a timeout.

    A long wait polls less often, which adds at most 1% to its duration.
    """
    started_s = time.monotonic()
    while not condition():
        waited_s = time.monotonic() - started_s
        if waited_s > timeout_s:
            return False
        time.sleep(max(POLL_S, waited_s / 100))
    return time.monotonic() - started_s <= timeout_s


def move_to_sites(nodes: Sequence[NodeProcess], sites: Sites) -> None:
    """Divide unstarted nodes evenly among the sites, in order, and give each its site's address and zone."""
    placed = [(node, index * len(sites.hosts) // len(nodes)) for index, node in enumerate(nodes)]
    address_map = {node.peer: node.peer.replace("127.0.0.1", sites.hosts[site]) for node, site in placed}
    for node, site in placed:
        node.peer = address_map[node.peer]
        node.command = [
            ",".join(address_map.get(part, part) for part in argument.split(",")) for argument in node.command
        ]
        node.command += ["--zone", f"site-{site + 1}"]


class _SiteConnection(HTTPConnection):
    """Connects, and reconnects, from inside a site."""

    def __init__(self, address: str, sites: Sites, site: int) -> None:
        super().__init__(address, timeout=REQUEST_TIMEOUT_S)
        self._sites = sites
        self._site = site

    def connect(self) -> None:
        with self._sites.inside(self._site):
            super().connect()


class SiteNode:
    """A node process, and a client connection to it from inside its site."""

    def __init__(self, process: NodeProcess, sites: Sites, site: int) -> None:
        self.process = process
        self.site = site
        self._sites = sites
        self._connection = _SiteConnection(process.api, sites, site)
        self._used_at_s = 0.0

    def start(self) -> None:
        with self._sites.inside(self.site):
            self.process.start()

    def connect(self) -> None:
        """Wait until the node accepts connections. It may not be ready yet."""
        if not wait_until(self._try_to_connect, START_TIMEOUT_S):
            raise RuntimeError(f"{self.process.name} does not listen after {START_TIMEOUT_S:.0f} s")

    def kill(self) -> None:
        self._connection.close()
        if self.process.started is not None:
            self.process.kill()

    def request(self, method: str, path: str, body: bytes | None = None) -> tuple[int, bytes]:
        if time.monotonic() - self._used_at_s > IDLE_S_MAX:
            self._connection.close()  # before the node does
        self._used_at_s = time.monotonic()
        self._connection.request(method, path, body)
        response = self._connection.getresponse()
        return response.status, response.read()

    def read_json(self, path: str) -> Any:
        return json.loads(self.request("GET", path)[1])

    def get(self, key: str) -> bytes | None:
        status, body = self.request("GET", f"/v1/kv/{key}")
        return body if status == 200 else None

    def has(self, key: str) -> bool:
        return self.request("HEAD", f"/v1/kv/{key}")[0] == 200

    def put(self, key: str, value: bytes) -> None:
        status, body = self.request("PUT", f"/v1/kv/{key}", value)
        if status not in (201, 204):
            raise RuntimeError(f"{self.process.name} rejected a PUT with {status}: {body!r}")

    def put_all(self, values: Mapping[str, bytes]) -> None:
        """Write text values in batches."""
        lines = [json.dumps({"key": key, "value": value.decode()}) for key, value in values.items()]
        for start in range(0, len(lines), BATCH_LINES):
            batch = lines[start : start + BATCH_LINES]
            _, body = self.request("POST", "/v1/batch", "\n".join(batch).encode())
            if b'"problem"' in body or body.count(b"\n") != len(batch):
                raise RuntimeError(f"{self.process.name} rejected a batch: {body[:300]!r}")

    def _try_to_connect(self) -> bool:
        self.process.check_alive()
        self._connection.close()
        try:
            self._connection.connect()
        except ConnectionRefusedError:
            return False
        return True


class SiteCluster:
    """The nodes of a row, ordered by site. None of them runs before ``restart``."""

    def __init__(self, row: WanCase, sites: Sites, local: LocalCluster, checkout: Path | None) -> None:
        self.sites = sites
        self.nodes = [SiteNode(node, sites, index // row.nodes) for index, node in enumerate(local.nodes)]
        self._directory = local.directory
        self.initial_sample: dict[str, bytes] = {}
        """Some of the keys that the cluster starts with, and their values."""
        self.initial_bytes = 0
        """The size of all initial keys and values."""
        self._filled = self._fill(row.keys)
        move_to_sites(local.nodes, sites)
        for node in self.nodes:
            process = node.process
            if "crossings" in row.figures:
                process.command[1:3] = ["-P", str(_COUNTING_NODE), str(self._counts_of(node)), MARKER]
            use_checkout(process, checkout)

    def restart(self, nodes: Sequence[SiteNode]) -> None:
        """Kill all nodes and discard their data. Then start ``nodes`` with the initial data."""
        self.kill()
        self.sites.heal()
        for node in self.nodes:
            shutil.rmtree(node.process.data_dir, ignore_errors=True)
        for node in nodes:
            shutil.copytree(self._filled, node.process.data_dir)
            node.start()
        for node in nodes:
            node.connect()
        if not wait_until(lambda: all(n.request("GET", "/readyz")[0] == 200 for n in nodes), START_TIMEOUT_S):
            raise RuntimeError(f"the nodes are not ready after {START_TIMEOUT_S:.0f} s")

    def kill(self) -> None:
        for node in self.nodes:
            node.kill()

    def has_equal_roots(self) -> bool:
        first = self.nodes[0].read_json("/v1/status")["root"]
        return all(node.read_json("/v1/status")["root"] == first for node in reversed(self.nodes[1:]))

    def are_all_alive(self) -> bool:
        return all(
            [member["state"] for member in node.read_json("/v1/cluster/members")["members"]]
            == ["alive"] * len(self.nodes)
            for node in self.nodes
        )

    def check_values(self, values: Mapping[str, bytes]) -> None:
        """Read a sample of ``values`` on every node. Raises ``RuntimeError`` if one differs."""
        for key in list(values)[:: max(1, len(values) // SAMPLE_KEYS)]:
            for node in self.nodes:
                if node.get(key) != values[key]:
                    raise RuntimeError(f"the roots are equal, but {node.process.name} has the wrong {key}")

    def count_crossings(self) -> int:
        """How many records the nodes have received from other sites so far, if the row counts them."""
        count = 0
        for node in self.nodes:
            path = self._counts_of(node)
            for line in path.read_text().splitlines() if path.exists() else ():
                sender, records = line.split()
                if sender.rpartition(":")[0] != self.sites.hosts[node.site]:
                    count += int(records)
        return count

    def _counts_of(self, node: SiteNode) -> Path:
        return self._directory / f"{node.process.name}.received"

    def _fill(self, keys: int) -> Path:
        def make_value(number: int, rng: Random) -> bytes:
            key, value = name_of(number), make_record(rng)
            self.initial_bytes += len(key) + len(value)
            if len(self.initial_sample) < SAMPLE_KEYS:
                self.initial_sample[key] = value
            return value

        first = self.nodes[0].process
        fill_directory(first, keys, make_value)
        record_cluster(first)
        return first.data_dir.rename(self._directory / "filled")


@contextmanager
def site_cluster(row: WanCase, checkout: Path | None, logs: Path | None) -> Iterator[SiteCluster]:
    """Create the sites and unstarted nodes of a case, and remove them when the block ends.

    The nodes run the code in ``checkout``, and their logs are saved to ``logs``, if those are given.
    """
    with ExitStack() as cleanup:
        sites = Sites(row.sites, row.link, cleanup)
        with sites.inside(0):
            local = cleanup.enter_context(LocalCluster(row.sites * row.nodes))
        if logs is not None:
            cleanup.callback(_copy_logs, local.directory, logs)
        cluster = SiteCluster(row, sites, local, checkout)
        cleanup.callback(cluster.kill)
        yield cluster


def _copy_logs(source: Path, target: Path) -> None:
    target.mkdir(parents=True, exist_ok=True)
    for log in source.glob("*.log"):
        shutil.copy(log, target)
