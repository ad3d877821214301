"""A cluster whose nodes are replaced by the hundred stays healthy without an operator."""

import pytest

from kvgossip.runtime.telemetry.log import Level, level_of
from tests.sim.churn import KEPT_KEYS, NODE_COUNT, Churn, key_of
from tests.suites import slow


@pytest.mark.timeout(2_400)  # a thousand replacements can exceed the default on a busy machine
@pytest.mark.parametrize("replacements", [slow(60), pytest.param(1_000, marks=pytest.mark.nightly)])
def test_member_lists_tombstones_and_tokens_stay_bounded(replacements: int) -> None:
    report = Churn(seed=1).run(replacements)
    assert len(report.crashed) > replacements // 10
    assert report.members_peak <= 4 * NODE_COUNT
    assert report.tombstones_peak < 100
    assert report.token_chars_peak < 3_200
    assert report.is_settled
    kept = {key_of(number) for number in range(replacements - KEPT_KEYS, replacements)}
    assert report.keys == report.watched_keys == kept
    assert {name for name in report.events if level_of(name) is not Level.INFO} == {"member-down"}
    assert report.declared_down == report.crashed
