"""The wall clock of one node jumps.

With two nodes a write supersedes what its node had seen, whatever the clock says. With three nodes the clock
is corrected, and the correction stays when a healthy node stops.
"""

import time
from functools import partial
from http.client import HTTPConnection
from pathlib import Path

import pytest

from kvgossip.cli.local_cluster import NodeProcess
from tests.faults.calls import Answer, call, converged, get, holds, put, status, until
from tests.faults.conftest import MakeCluster, cannot_run, need

pytestmark = pytest.mark.faults

LIBRARIES = (
    "/usr/lib/x86_64-linux-gnu/faketime/libfaketimeMT.so.1",
    "/usr/lib/aarch64-linux-gnu/faketime/libfaketimeMT.so.1",
    "/usr/lib/faketime/libfaketimeMT.so.1",
)


def wrong_clock(offset: Path) -> list[str]:
    """The prefix of a command whose wall clock alone is off, by what the file says."""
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
    wrong, right = cluster.nodes
    wrong.command = [*wrong_clock(offset), *wrong.command]
    offset.write_text("+6h")
    cluster.start()
    cluster.wait_ready()
    stamps_ms = [write_and_see(wrong, right, "a"), write_and_see(right, wrong, "b")]
    check_offset(wrong, +6)
    for text, hours, at_restart in (
        ("-1h", -1, True),
        ("+6h", 6, False),
        ("-1h", -1, False),
        ("+0", 0, True),
    ):
        if at_restart:
            assert wrong.stop() == 0
        offset.write_text(text)
        if at_restart:
            wrong.start()
            wrong.wait_ready()
        stamps_ms.append(write_and_see(wrong, right, f"wrong {len(stamps_ms)}"))
        stamps_ms.append(write_and_see(right, wrong, f"right {len(stamps_ms)}"))
        check_offset(wrong, hours)
    assert stamps_ms == sorted(stamps_ms)
    until(lambda: converged(cluster.nodes), "both nodes agree")
    assert status(right)["counters"]["stamps_ahead"] > 0


def test_a_correction_outlives_the_stop_of_a_healthy_node(make_cluster: MakeCluster, tmp_path: Path) -> None:
    """The clock is five minutes behind, then five ahead beside one healthy node. Then its node restarts."""
    offset = tmp_path / "offset"
    cluster = make_cluster(3)
    stays, stops, wrong = cluster.nodes
    wrong.command = [*wrong_clock(offset), *wrong.command]
    offset.write_text("-5m")
    cluster.start()
    cluster.wait_ready()
    until(lambda: is_corrected(wrong, by_s=300), "the wrong clock is corrected")
    for key, ttl_s in (("short", 1), ("long", 120)):
        assert call(stays, "PUT", f"/v1/kv/{key}?ttl={ttl_s}", b"session").status == 201
    until(lambda: holds(wrong, "long"), "the node with the wrong clock serves what is live")
    until(lambda: not holds(wrong, "short"), "and not what has expired")

    assert stops.stop() == 0
    check_expiry(wrong)
    offset.write_text("+5m")
    check_expiry(wrong)
    until(lambda: is_corrected(wrong, by_s=-300), "the correction follows the clock")
    check_expiry(wrong)

    assert wrong.stop() == 0
    wrong.start()
    wrong.wait_ready()
    until(lambda: is_corrected(wrong, by_s=-300), "one node that agrees brings the correction back")
    check_expiry(wrong)


def heard_clocks(node: NodeProcess) -> int:
    """How many others have told the node their time."""
    return call(node, "GET", "/metrics").body.count(b"\nkvgossip_peer_clock_offset_seconds{")


def is_corrected(node: NodeProcess, *, by_s: int) -> bool:
    """True if the node corrects its clock by ``by_s``, give or take the delay of a message."""
    return abs(int(status(node)["clock_correction_ms"]) - by_s * 1_000) < 3_000


def check_expiry(node: NodeProcess) -> None:
    """Check that an expired value is not served, and that a live one is not replaced as if it were absent."""
    assert not holds(node, "short")
    assert holds(node, "long")
    connection = HTTPConnection(node.api, timeout=10.0)
    connection.request("PUT", "/v1/kv/long", b"created anew", {"If-None-Match": "*"})
    assert connection.getresponse().status == 412
    connection.close()


def check_offset(node: NodeProcess, hours: int) -> None:
    """Check that the jump took effect: the stamp of a new key follows the clock, also when that went back."""
    answer = put(node, f"new{time.time_ns()}", "v")
    assert answer.status == 201
    assert abs(stamp_ms(answer) / 1_000 - time.time() - hours * 3_600) < 60


def write_and_see(writer: NodeProcess, reader: NodeProcess, value: str) -> int:
    """Write at one node, and wait until the other serves it. Returns the milliseconds of the stamp."""
    answer = put(writer, "k", value)
    assert answer.status in (201, 204)
    assert get(writer, "k").body == value.encode()
    until(partial(serves, reader, value), f"{reader.name} serves {value!r}", 10.0)
    return stamp_ms(answer)


def stamp_ms(answer: Answer) -> int:
    return int(answer.headers["kv-stamp"].partition(".")[0])


def serves(node: NodeProcess, value: str) -> bool:
    return get(node, "k").body == value.encode()


def test_a_jump_is_corrected_from_the_first_moment(make_cluster: MakeCluster, tmp_path: Path) -> None:
    """Ten minutes ahead, as after a wrong answer of a time server: nothing expires, not even for a second."""
    offset = tmp_path / "offset"
    cluster = make_cluster(3)
    jumps, _, writes = cluster.nodes
    jumps.command = [*wrong_clock(offset), *jumps.command]
    offset.write_text("+0")
    cluster.start()
    cluster.wait_ready()
    until(lambda: heard_clocks(jumps) == 2, "it has heard the clocks of both others")
    probed = status(jumps)["counters"]["probes_sent"]
    until(lambda: status(jumps)["counters"]["probes_sent"] > probed + 1, "it has voted since")
    assert call(writes, "PUT", "/v1/kv/session?ttl=120", b"live").status == 201
    until(lambda: holds(jumps, "session"), "the value has come")
    offset.write_text("+10m")
    assert holds(jumps, "session")
    assert call(jumps, "PUT", "/v1/kv/new?ttl=60", b"live").status == 201
    assert holds(jumps, "new")
    until(lambda: is_corrected(jumps, by_s=-600), "the correction is reported")
    assert holds(jumps, "session")
    assert holds(jumps, "new")
