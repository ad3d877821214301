"""One commit may collect a tombstone and recreate its key, so that the disk never sees a removal."""

import pytest

from kvgossip.model.causality.hlc import Timestamp
from kvgossip.model.gc.horizon import GcHorizon
from tests.sim.scripted_history import MV, ScriptedHistory, clock, dot, mv
from tests.simulation.checkers.writes import NoUnseenLoss
from tests.simulation.world.checker import Violation

A1, B1 = dot(1, 1), dot(2, 1)
COVERING_HORIZON = GcHorizon(2, clock(A1), Timestamp(1))
RECREATED = mv([B1], (B1, b"b"))


@pytest.mark.parametrize("is_horizon_new", [False, True])
def test_tombstone_within_the_horizon_counts_as_collected(is_horizon_new: bool) -> None:
    script = ScriptedHistory(NoUnseenLoss)
    tombstone = mv([A1], (A1, None))
    script.persist(2, {MV: tombstone}, A1, horizon=None if is_horizon_new else COVERING_HORIZON)
    script.persist(2, {MV: RECREATED}, B1, horizon=COVERING_HORIZON if is_horizon_new else None)
    assert script.oracle.gc_log.is_collected(MV, tombstone)


@pytest.mark.parametrize(
    ("body", "horizon"),
    [
        pytest.param(b"a", COVERING_HORIZON, id="live value"),
        pytest.param(None, GcHorizon(2, clock(), Timestamp(1)), id="delete not seen by all"),
        pytest.param(None, GcHorizon(2, clock(A1), Timestamp(0)), id="delete too recent"),
    ],
)
def test_version_vector_of_any_other_row_must_be_kept(body: bytes | None, horizon: GcHorizon) -> None:
    script = ScriptedHistory(NoUnseenLoss)
    script.persist(2, {MV: mv([A1], (A1, body))}, A1, horizon=horizon)
    with pytest.raises(Violation, match="went back"):
        script.persist(2, {MV: RECREATED}, B1)
