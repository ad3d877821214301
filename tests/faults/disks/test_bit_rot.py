"""Repeatedly flips one bit in the database of a node that has a healthy peer.

Two nodes are loaded once, and each flip starts from a copy of their directories. The kind of file is drawn
before the position, so that small files are also hit. For any flipped bit:

* The node starts, or exits with one line that mentions ``kvgossip repair``.
* A GET returns the correct value, 503 with the name of the row, or 404 until the peer restores the row.
  If the node reported lost journal records, it may serve an older value until it syncs with the peer.
* The peer's data is unchanged.
* After ``kvgossip repair``, if one is needed, all data is restored.
"""

import json
import shutil
import time
from base64 import b64decode
from collections import Counter
from collections.abc import Callable
from dataclasses import dataclass
from pathlib import Path
from random import Random

import pytest

from kvgossip.lab.local_cluster import ClusterError, NodeProcess
from kvgossip.store.directory.files import DATABASE
from tests.cli.processes import command
from tests.faults.calls import call, converged, status
from tests.faults.conftest import MakeCluster
from tests.faults.forked_nodes import start_and_wait
from tests.faults.strace import JOURNAL_FILES
from tests.waiting import DEADLINE_S, until

FLIPS, FLIPS_LONG = 8, 200
RNG_SEED = 408_694
KINDS: dict[str, Callable[[str], bool]] = {
    "database": lambda name: name == DATABASE,
    "journal": lambda name: name in JOURNAL_FILES,
    "other files": lambda name: name != DATABASE and name not in JOURNAL_FILES,
}
WEIGHTS = (12, 8, 4)
REPORTED_S = 1.0
"""A row counts as unreadable only after the peer has had this long to restore it."""
ROWS = 1_200
NO_GC = {"frontier_interval_ms": 3_600_000}
"""Collecting the tombstones would change the Merkle root, which each recovery compares."""


@pytest.mark.slow
@pytest.mark.root
def test_flipped_bit_is_never_served_or_replicated_and_the_peer_restores_all_data(
    make_cluster: MakeCluster,
) -> None:
    flip_bits(make_cluster, FLIPS, RNG_SEED)


@pytest.mark.nightly
@pytest.mark.root
def test_two_hundred_flipped_bits_are_never_served_or_spread(make_cluster: MakeCluster) -> None:
    flip_bits(make_cluster, FLIPS_LONG, time.time_ns() % 1_000_000)


def flip_bits(make_cluster: MakeCluster, count: int, rng_seed: int) -> None:
    """Flip ``count`` bits, one at a time, and print a table of the outcomes.

    To replay a failure, pass the ``rng_seed`` that it names.
    """
    print(f"rng_seed {rng_seed}")
    rng = Random(rng_seed)
    cluster = make_cluster(2, tuning=NO_GC)
    corrupted, healthy = cluster.nodes
    rows = load(corrupted, healthy)
    for node in cluster.nodes:
        shutil.copytree(node.data_dir, pristine(node))
    outcomes: Counter[tuple[str, str]] = Counter()
    for number in range(count):
        for node in cluster.nodes:
            shutil.rmtree(node.data_dir)
            shutil.copytree(pristine(node), node.data_dir)
            node.log.write_text("")
        location = flip(corrupted.data_dir, rng)
        try:
            outcomes[location.partition(":")[0], recover(corrupted, healthy, rows)] += 1
        except (AssertionError, ClusterError) as error:
            error.add_note(
                f"flip {number} of rng_seed {rng_seed}, {location}\n{corrupted.log.read_text()[-3_000:]}"
            )
            raise
        finally:
            corrupted.kill()
            healthy.kill()
    for (kind, outcome), times in sorted(outcomes.items()):
        print(f"| {kind} | {outcome} | {times} |")
    assert any("repair" in outcome for _, outcome in outcomes), "no flip did any harm"


def pristine(node: NodeProcess) -> Path:
    return node.data_dir.with_name(f"{node.name}-pristine")


@dataclass(frozen=True, slots=True)
class Rows:
    """The value of each key, and the older value of each deleted key."""

    current: dict[str, bytes | None]
    older: dict[str, bytes]


def load(corrupted: NodeProcess, healthy: NodeProcess) -> Rows:
    """Write rows of both kinds, of which most get into tables and some stay in the journal."""
    current: dict[str, bytes | None] = {}
    older: dict[str, bytes] = {}
    for node in (corrupted, healthy):
        node.start()
    for node in (corrupted, healthy):
        node.wait_ready(DEADLINE_S)
    for part in range(3):  # a clean stop moves what is in the journal to tables
        lines = []
        for number in range(part, ROWS, 3):
            key, kind = f"{number:04}", "mv" if number % 5 == 0 else "kv"
            text = f"{key} is the value " * (3_000 if number % 200 == 0 else 1 + number % 20)
            current[f"{kind}/{key}"] = text.encode()
            lines.append({"op": "put", "kind": kind, "key": key, "value": text})
        for number in range(part, ROWS, 50):
            value = current.get(f"kv/{number:04}")
            if value is not None:
                older[f"kv/{number:04}"], current[f"kv/{number:04}"] = value, None
                lines.append({"op": "delete", "kind": "kv", "key": f"{number:04}"})
        assert {response["status"] for response in batch(corrupted, lines)} <= {201, 204}
        until(lambda: converged((corrupted, healthy)), "both hold the load")
        if part < 2:
            assert corrupted.stop() == 0
            start_and_wait(corrupted)
    corrupted.kill()
    healthy.kill()
    return Rows(current, older)


def batch(node: NodeProcess, lines: list[dict[str, str]]) -> list[dict[str, object]]:
    response = call(node, "POST", "/v1/batch", "\n".join(map(json.dumps, lines)).encode())
    assert response.status == 200
    return [json.loads(line) for line in response.body.splitlines()]


def flip(directory: Path, rng: Random) -> str:
    """Flip one bit. Returns its place."""
    kind = rng.choices(list(KINDS), WEIGHTS)[0]
    files = [
        path
        for path in sorted(filter(Path.is_file, directory.iterdir()))
        if KINDS[kind](path.name) and path.stat().st_size
    ]
    file = rng.choices(files, [path.stat().st_size for path in files])[0]
    data = bytearray(file.read_bytes())
    at, bit = rng.randrange(len(data)), rng.randrange(8)
    data[at] ^= 1 << bit
    file.write_bytes(data)
    return f"{kind}: bit {bit} of byte {at} of {file.name}"


def recover(corrupted: NodeProcess, healthy: NodeProcess, rows: Rows) -> str:
    """Start both nodes, repair the corrupted one if needed, and describe the outcome."""
    start_and_wait(healthy)
    root = status(healthy)["root"]
    corrupted.start()
    outcome = outcome_of_start(corrupted, healthy, rows)
    if "repair" in outcome:
        repair(corrupted, outcome)
        start_and_wait(corrupted)
        until(lambda: converged((corrupted, healthy)), "the peer brings everything back")
        until(lambda: status(corrupted)["incomplete_because"] is None, "it knows that it is complete")
    for node in (corrupted, healthy):
        assert all(is_correct for is_correct, _ in read_all(node, rows)), f"{node.name} lacks something"
        assert status(node)["root"] == root, f"{node.name} holds something else"
        assert status(node)["counters"]["internal_errors"] == 0
    return outcome


def outcome_of_start(corrupted: NodeProcess, healthy: NodeProcess, rows: Rows) -> str:
    try:
        corrupted.wait_ready(DEADLINE_S)
    except ClusterError:
        assert corrupted.process.poll() is not None, "it neither serves nor ends"
        return check_start_failed(corrupted)
    read_all(corrupted, rows)  # at once: nothing wrong is served
    reported_s = time.monotonic() + REPORTED_S

    def settled_state() -> str | None:
        if all(is_correct for is_correct, _ in read_all(corrupted, rows)):
            return "served" if converged((corrupted, healthy)) else None
        is_reported = "row-corrupt" in corrupted.log.read_text() and time.monotonic() > reported_s
        return "unreadable" if is_reported else None

    if until(settled_state, "all rows are right, or reported as corrupt", pause_s=0.1) == "unreadable":
        assert all(is_correct or code == 503 for is_correct, code in read_all(corrupted, rows))
        return "named: some rows are not served until a repair"
    if "log-lost" in corrupted.log.read_text():
        return "named: records of the journal are lost, and the peer has brought them back"
    if "row-corrupt" in corrupted.log.read_text():
        return "named: all rows are served, and what is computed from them needs a repair"
    return "not met: everything is served"


def check_start_failed(node: NodeProcess) -> str:
    assert node.process.wait(DEADLINE_S) == 1
    output = node.log.read_text()
    error_lines = [line for line in output.splitlines() if line.startswith("kvgossip: ")]
    assert len(error_lines) == 1
    assert "Traceback" not in output
    assert f"kvgossip repair --data-dir {node.data_dir}" in error_lines[0]
    return "refused: the node starts after a repair"


def repair(node: NodeProcess, outcome: str) -> None:
    node.kill()
    with command("repair", "--data-dir", node.data_dir) as process:
        out, err = process.communicate(timeout=DEADLINE_S)
    assert process.returncode == 0, f"{outcome}: {out}{err}"


def read_all(node: NodeProcess, rows: Rows) -> list[tuple[bool, int]]:
    """For each key: whether it is right, and the status (0: an older value). Raises if a value is wrong."""
    lines = []
    for path in rows.current:
        kind, _, key = path.partition("/")
        lines.append({"op": "get", "kind": kind, "key": key})
    read = []
    for (path, value), response in zip(rows.current.items(), batch(node, lines), strict=True):
        code = response["status"]
        if code == 200:
            found = response["siblings"][0] if path.startswith("mv/") else response  # type: ignore[index]
            returned = b64decode(str(found["value" if path.startswith("mv/") else "value_base64"]))
            if returned != value:
                assert returned == rows.older.get(path), f"{path} is served wrong"
                assert "log-lost" in node.log.read_text(), (
                    f"{path} has an older value, and no loss was logged"
                )
                code = 0
        elif code == 503 and "/problems/incomplete" in str(response["problem"]):
            assert "log-lost" in node.log.read_text(), f"{path} is unknown, and no loss was logged"
        elif code == 503:
            assert "row-unreadable" in str(response["problem"]), response
            assert path[3:] in str(response["problem"]), response
        else:
            assert code == 404, response
        read.append((code == (404 if value is None else 200), int(str(code))))
    return read
