"""How ``/v1/cluster/check`` reports the result of a convergence check."""

from unittest.mock import AsyncMock

import pytest

from kvgossip.model.ids import ReplicaId
from kvgossip.replica.interface.status import ConvergenceReport, MemberRoot
from tests.api.server import memory_node, serving


def test_check_tells_newer_writes_from_missing_ones(monkeypatch: pytest.MonkeyPatch) -> None:
    first = MemberRoot(ReplicaId(1), "a", "alive", "root", 1, "clock")
    same = MemberRoot(ReplicaId(2), "b", "alive", "root", 1, "clock")
    other = MemberRoot(ReplicaId(2), "b", "alive", "other root", 1, "other clock")
    cases = [
        (ConvergenceReport((first, same)), (True, True, [False, False])),
        (ConvergenceReport((first, other), has_earlier_writes=True), (True, False, [False, False])),
        (ConvergenceReport((first, other), behind=(other.replica,)), (False, False, [False, True])),
    ]
    with serving(memory_node()) as server:
        for report, expected in cases:
            monkeypatch.setattr(server.node, "check", AsyncMock(return_value=report))
            body = server.get("/v1/cluster/check").json()
            behind = [member["is_behind"] for member in body["members"]]
            assert (body["converged"], body["roots_equal"], behind) == expected


def test_roots_only_asks_for_a_single_round(monkeypatch: pytest.MonkeyPatch) -> None:
    with serving(memory_node()) as server:
        check = AsyncMock(wraps=server.node.check)
        monkeypatch.setattr(server.node, "check", check)
        for query, is_single_round in (("", False), ("?roots-only", True), ("?roots-only=false", False)):
            assert server.get(f"/v1/cluster/check{query}").json()["converged"] is True
            check.assert_awaited_with(roots_only=is_single_round)
        assert server.get("/v1/cluster/check?roots-only=maybe").problem == "bad-parameter"
