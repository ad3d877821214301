"""The wall clock of one node jumps.

With two nodes a write supersedes what its node had seen, whatever the clock says. With three nodes the clock
is corrected, and the correction stays when a healthy node stops.
"""

import time
from functools import partial
from http.client import HTTPConnection
from pathlib import Path

import pytest

from kvgossip.cli.main import main
from kvgossip.lab.local_cluster import NodeProcess
from tests.faults.calls import Client, Response, call, converged, get, has_key, put, status, wait_for_probes
from tests.faults.conftest import MakeCluster, cannot_run, need
from tests.faults.forked_nodes import start_and_wait
from tests.waiting import DEADLINE_S, until

pytestmark = [pytest.mark.slow, pytest.mark.root]

LIBRARIES = (
    "/usr/lib/x86_64-linux-gnu/faketime/libfaketimeMT.so.1",
    "/usr/lib/aarch64-linux-gnu/faketime/libfaketimeMT.so.1",
    "/usr/lib/faketime/libfaketimeMT.so.1",
)


def wrong_clock(offset: Path) -> list[str]:
    """Return a command prefix that shifts only the wall clock, by the amount in the file ``offset``."""
    need("faketime")
    library = next((path for path in LIBRARIES if Path(path).exists()), None)
    if library is None:
        cannot_run("faketime has no libfaketimeMT.so.1 in any known folder")
    return [
        *("env", f"LD_PRELOAD={library}", f"FAKETIME_TIMESTAMP_FILE={offset}"),
        *("FAKETIME_NO_CACHE=1", "FAKETIME_DONT_FAKE_MONOTONIC=1", "DONT_FAKE_MONOTONIC=1"),
    ]


def test_writes_supersede_although_a_wall_clock_jumps(make_cluster: MakeCluster, tmp_path: Path) -> None:
    """+6 h at a start, −1 h at the next, then +6 h and −1 h while it runs."""
    offset = tmp_path / "offset"
    cluster = make_cluster(2)
    skewed, correct = cluster.nodes
    skewed.command = [*wrong_clock(offset), *skewed.command]
    offset.write_text("+6h")
    start_and_wait(cluster)
    stamps_ms = [write_and_replicate(skewed, correct, "a"), write_and_replicate(correct, skewed, "b")]
    check_offset(skewed, +6)
    for text, hours, at_restart in (
        ("-1h", -1, True),
        ("+6h", 6, False),
        ("-1h", -1, False),
        ("+0", 0, True),
    ):
        if at_restart:
            assert skewed.stop() == 0
        offset.write_text(text)
        if at_restart:
            start_and_wait(skewed)
        stamps_ms.append(write_and_replicate(skewed, correct, f"wrong {len(stamps_ms)}"))
        stamps_ms.append(write_and_replicate(correct, skewed, f"right {len(stamps_ms)}"))
        check_offset(skewed, hours)
    assert stamps_ms == sorted(stamps_ms)
    until(lambda: converged(cluster.nodes), "both nodes agree")
    assert status(correct)["counters"]["stamps_ahead"] > 0


def test_a_correction_outlives_the_stop_of_a_healthy_node(make_cluster: MakeCluster, tmp_path: Path) -> None:
    """The clock is five minutes behind, then five ahead beside one healthy node. Then its node restarts."""
    offset = tmp_path / "offset"
    cluster = make_cluster(3)
    survivor, stopped, skewed = cluster.nodes
    skewed.command = [*wrong_clock(offset), *skewed.command]
    offset.write_text("-5m")
    start_and_wait(cluster)
    until(lambda: is_corrected(skewed, by_s=300), "the wrong clock is corrected")
    for key, ttl_s in (("short", 1), ("long", 120)):
        assert call(survivor, "PUT", f"/v1/kv/{key}?ttl={ttl_s}", b"session").status == 201
    until(lambda: has_key(skewed, "long"), "the node with the wrong clock serves what is live")
    until(lambda: not has_key(skewed, "short"), "and not what has expired")

    assert stopped.stop() == 0
    check_expiry(skewed)
    offset.write_text("+5m")
    check_expiry(skewed)
    until(lambda: is_corrected(skewed, by_s=-300), "the correction follows the clock")
    check_expiry(skewed)

    assert skewed.stop() == 0
    start_and_wait(skewed)
    until(lambda: is_corrected(skewed, by_s=-300), "one node that agrees brings the correction back")
    check_expiry(skewed)


def test_a_node_with_a_shifted_clock_folds_its_journal(make_cluster: MakeCluster, tmp_path: Path) -> None:
    offset = tmp_path / "offset"
    offset.write_text("-5m")
    cluster = make_cluster(1)
    [node] = cluster.nodes
    node.command = [*wrong_clock(offset), *node.command]
    start_and_wait(cluster)
    assert call(node, "PUT", "/v1/kv/before", b"x").status == 201
    assert main(["compact", "--url", node.url]) == 0
    assert call(node, "PUT", "/v1/kv/after", b"x").status == 201


def peer_clock_count(node: NodeProcess) -> int:
    """Return the number of peers whose clocks the node has sampled."""
    return call(node, "GET", "/metrics").body.count(b"\nkvgossip_peer_clock_offset_seconds{")


def is_corrected(node: NodeProcess, *, by_s: int) -> bool:
    """True if the node corrects its clock by ``by_s``, give or take the delay of a message."""
    return abs(int(status(node)["clock_correction_ms"]) - by_s * 1_000) < 3_000


def check_expiry(node: NodeProcess) -> None:
    """Check that an expired value is not served, and that a live one is not replaced as if it were absent."""
    assert not has_key(node, "short")
    assert has_key(node, "long")
    connection = HTTPConnection(node.api, timeout=DEADLINE_S)
    connection.request("PUT", "/v1/kv/long", b"recreated", {"If-None-Match": "*"})
    response = connection.getresponse()
    assert response.status == 412, response.read()
    connection.close()


def check_offset(node: NodeProcess, hours: int) -> None:
    """Check that the jump took effect: the stamp of a new key follows the clock, also when that went back."""
    response = put(node, f"new{time.time_ns()}", "v")
    assert response.status == 201
    assert abs(timestamp_ms(response) / 1_000 - time.time() - hours * 3_600) < 60


def write_and_replicate(writer: NodeProcess, reader: NodeProcess, value: str) -> int:
    """Write at one node, and wait until the other serves it. Returns the milliseconds of the stamp."""
    response = put(writer, "k", value)
    assert response.status in (201, 204)
    assert get(writer, "k").body == value.encode()
    until(partial(serves, reader, value), f"{reader.name} serves {value!r}")
    return timestamp_ms(response)


def timestamp_ms(response: Response) -> int:
    return int(response.headers["kv-stamp"].partition(".")[0])


def serves(node: NodeProcess, value: str) -> bool:
    return get(node, "k").body == value.encode()


def test_clock_jump_is_corrected_immediately(make_cluster: MakeCluster, tmp_path: Path) -> None:
    """The clock jumps ten minutes ahead, as after a bad NTP response. No value may expire."""
    offset = tmp_path / "offset"
    cluster = make_cluster(3)
    skewed, _, writer = cluster.nodes
    skewed.command = [*wrong_clock(offset), *skewed.command]
    offset.write_text("+0")
    start_and_wait(cluster)
    until(lambda: peer_clock_count(skewed) == 2, "it has heard the clocks of both others")
    wait_for_probes([skewed], 2)  # it has voted since
    assert call(writer, "PUT", "/v1/kv/session?ttl=120", b"live").status == 201
    until(lambda: has_key(skewed, "session"), "the value has come")
    offset.write_text("+10m")
    assert has_key(skewed, "session")
    assert call(skewed, "PUT", "/v1/kv/new?ttl=60", b"live").status == 201
    assert has_key(skewed, "new")
    until(lambda: is_corrected(skewed, by_s=-600), "the correction is reported")
    assert has_key(skewed, "session")
    assert has_key(skewed, "new")


def test_forward_step_counts_as_a_suspend(make_cluster: MakeCluster, tmp_path: Path) -> None:
    """The guest sees no more than this of a virtual machine's pause, after which its peer is gone."""
    offset = tmp_path / "offset"
    cluster = make_cluster(2)
    guest, peer = cluster.nodes
    guest.command = [*wrong_clock(offset), *guest.command]
    offset.write_text("+0")
    start_and_wait(cluster)
    assert put(guest, "flag", "old").status == 201
    until(lambda: read_fresh(guest) == 200, "it has synced")
    offset.write_text("+1h")
    until(lambda: read_fresh(guest) == 200, "a step costs only a catch-up")
    until(lambda: call(guest, "GET", "/readyz").status == 200, "it is ready again")
    peer.kill()
    offset.write_text("-1h")
    assert read_fresh(guest) == 200
    offset.write_text("+8h")
    assert read_fresh(guest) == 503


def test_single_node_stays_usable_after_a_step(make_cluster: MakeCluster, tmp_path: Path) -> None:
    offset = tmp_path / "offset"
    cluster = make_cluster(1)
    (node,) = cluster.nodes
    node.command = [*wrong_clock(offset), *node.command]
    offset.write_text("+0")
    start_and_wait(cluster)
    client = Client(node)
    assert client.put("flag", "old").status == 201
    for step in ("+1h", "-1h"):
        offset.write_text(step)
        assert client.put("flag", step).status in (201, 204)
        assert get(node, "flag").body == step.encode()
        assert read_fresh(node) == call(node, "GET", "/readyz").status == 200
    client.close()


def read_fresh(node: NodeProcess) -> int:
    return call(node, "GET", "/v1/kv/flag?max-staleness=300&max-wait=0").status
