"""A node that corrects its clock by the others' says so: in every answer, in its health and its status."""

from collections.abc import Iterator
from contextlib import contextmanager

from kvgossip.model.ids import ReplicaId
from tests.api.server import Served

HOUR_MS = 3_600_000
READING_MS = 5
"""The two clocks of a machine are not read at the same moment."""


def vote(served: Served, offset_ms: int) -> None:
    """Two other nodes vote with their clocks. They are not members, so no later message changes that."""
    now, clock = served.node.now(), served.node.replica._clock
    others = [ReplicaId(1), ReplicaId(2)]
    for other in others:
        clock.note(other, now.wall_ms + offset_ms, now)
    clock.vote(others, now)


@contextmanager
def wrong_clock(served: Served) -> Iterator[None]:
    """The node's clock is an hour ahead."""
    vote(served, -HOUR_MS)
    try:
        yield
    finally:
        vote(served, 0)


def is_an_hour(correction_ms: str) -> bool:
    return abs(int(correction_ms) + HOUR_MS) <= READING_MS


def test_a_corrected_clock_is_told_in_a_header_in_health_and_in_the_status(served: Served) -> None:
    with wrong_clock(served):
        for path in ("/v1/kv/missing", "/v1/status", "/readyz", "/no-such-path"):
            assert is_an_hour(served.get(path).headers["kv-clock-correction"])
        for _ in range(2):
            served.put("/v1/mv/clock", b"x")
        for streamed in (served.get("/v1/mv/clock"), served.call("POST", "/v1/batch", b"")):
            assert is_an_hour(streamed.headers["kv-clock-correction"])
        assert b"this node's clock is wrong" in served.get("/readyz").body
        assert is_an_hour(str(served.get("/v1/status").json()["clock_correction_ms"]))


def test_a_right_clock_is_not_mentioned(served: Served) -> None:
    answer = served.get("/readyz")
    assert "kv-clock-correction" not in answer.headers
    assert answer.body == b"ok\n"
