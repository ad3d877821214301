"""Clock correction is reported in response headers, the readiness check and the status."""

from collections.abc import Iterator
from contextlib import contextmanager

from kvgossip.model.ids import ReplicaId
from tests.api.server import RunningServer

HOUR_MS = 3_600_000
TOLERANCE_MS = 5
"""The wall clock and the monotonic clock are not read at the same instant."""


def vote(server: RunningServer, offset_ms: int) -> None:
    """Two other nodes vote with their clocks. They are not members, so no later message changes that."""
    now, clock = server.node.now(), server.node.replica.wall_clock
    others = [ReplicaId(1), ReplicaId(2)]
    for other in others:
        clock.record_peer_time(other, now.wall_ms + offset_ms, now, round_trip_ms=0)
    clock.vote(others, now)


@contextmanager
def wrong_clock(server: RunningServer) -> Iterator[None]:
    """The node's clock is an hour ahead."""
    vote(server, -HOUR_MS)
    try:
        yield
    finally:
        vote(server, 0)


def is_an_hour(correction_ms: str) -> bool:
    return abs(int(correction_ms) + HOUR_MS) <= TOLERANCE_MS


def test_clock_correction_is_reported_in_header_readiness_and_status(server: RunningServer) -> None:
    with wrong_clock(server):
        for path in ("/v1/kv/missing", "/v1/status", "/readyz", "/no-such-path"):
            assert is_an_hour(server.get(path).headers["kv-clock-correction"])
        for _ in range(2):
            server.put("/v1/mv/clock", b"x")
        for streamed in (server.get("/v1/mv/clock"), server.call("POST", "/v1/batch", b"")):
            assert is_an_hour(streamed.headers["kv-clock-correction"])
        assert b"clock is wrong" in server.get("/readyz").body
        assert is_an_hour(str(server.get("/v1/status").json()["clock_correction_ms"]))


def test_accurate_clock_reports_no_correction(server: RunningServer) -> None:
    response = server.get("/readyz")
    assert "kv-clock-correction" not in response.headers
    assert response.body == b"ok\n"
