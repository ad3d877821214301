"""The explanation of a write that missed its ``copies`` goal."""

import pytest

from kvgossip.model.causality.dot import Dot
from kvgossip.model.ids import ReplicaId
from kvgossip.replica.interface.status import MemberAckStatus, WriteAckReport
from kvgossip.service.replica_wait import describe_missing


@pytest.mark.parametrize(
    ("states", "expected"),
    [
        (["alive"], "n0 (alive); allow more time"),
        (["alive", "left", "down"], "n1 (stopped), n2 (down), n0 (alive); start or reconnect"),
        (["down"] * 7, "n4 (down) and 2 more; start or reconnect"),
    ],
)
def test_absent_members_come_first_and_only_they_suggest_forget(states: list[str], expected: str) -> None:
    missing = tuple(
        MemberAckStatus(ReplicaId(index + 1), f"n{index}", "", state, None, is_stopped=state == "left")
        for index, state in enumerate(states)
    )
    text = describe_missing(WriteAckReport(Dot(ReplicaId(9), 1), missing, missing=missing))
    assert expected in text
    assert ("kvgossip forget" in text) == (states != ["alive"])


def test_a_goal_that_no_member_can_help_with_is_explained_too() -> None:
    local = MemberAckStatus(ReplicaId(1), "n0", "", "alive", True)
    assert "too few members" in describe_missing(WriteAckReport(Dot(ReplicaId(9), 1), (local,)))
    assert "stopped during" in describe_missing(WriteAckReport(Dot(ReplicaId(9), 1), ()))
