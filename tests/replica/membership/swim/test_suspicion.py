"""The suspicion timeout: Lifeguard's formula, and the events that shorten or extend it."""

from math import log, log10

import pytest

from kvgossip.model.ids import ReplicaId
from kvgossip.replica.membership.swim.suspicion import Suspicion
from tests.replica.manual_replica import with_tuning

TUNING = with_tuning(probe_interval_ms=1_000, probe_helpers=3, suspicion_mult=2, suspicion_max_mult=4)


def suspicion(member_count: int, confirmations: int = 0, now_ms: int = 0) -> Suspicion:
    pending = Suspicion(ReplicaId(1), member_count=member_count, tuning=TUNING, now_ms=now_ms)
    for accuser in range(2, 2 + confirmations):
        assert pending.confirm(ReplicaId(accuser))
    return pending


@pytest.mark.parametrize(
    ("member_count", "min_ms"), [(1, 2_000), (3, 2_000), (10, 2_000), (100, 4_000), (1_000, 6_000)]
)
@pytest.mark.parametrize("confirmations", [0, 1, 2, 3])
def test_timeout_follows_the_lifeguard_formula(member_count: int, min_ms: int, confirmations: int) -> None:
    """timeout = max - (max - min) * log(confirmations + 1) / log(expected + 1)."""
    expected = min(3, max(member_count - 2, 0))
    if confirmations > expected:
        return
    max_ms = 4 * min_ms
    share = log(confirmations + 1) / log(expected + 1) if expected else 1.0
    expected_ms = max_ms - (max_ms - min_ms) * share
    assert suspicion(member_count, confirmations).deadline_ms == pytest.approx(expected_ms, abs=1)
    assert min_ms == pytest.approx(2_000 * max(1, log10(member_count)))


def test_expected_confirmations_give_the_minimum_timeout_and_extra_ones_are_ignored() -> None:
    confirmed = suspicion(100, 3)
    assert confirmed.deadline_ms == 4_000
    assert not confirmed.confirm(ReplicaId(99))
    assert confirmed.deadline_ms == 4_000


def test_duplicate_confirmation_counts_once() -> None:
    pending = suspicion(100)
    assert not pending.confirm(ReplicaId(1)), "the node that began it"
    assert pending.confirm(ReplicaId(2))
    after_one_ms = pending.deadline_ms
    assert not pending.confirm(ReplicaId(2))
    assert pending.deadline_ms == after_one_ms


def test_anonymous_suspicion_is_not_a_confirmation() -> None:
    """Digests do not name the accuser, so the same suspicion may arrive from many peers."""
    pending = suspicion(100)
    before_ms = pending.deadline_ms
    assert not pending.confirm(ReplicaId(0))
    assert pending.deadline_ms == before_ms


def test_down_claim_sets_the_minimum_timeout() -> None:
    pending = suspicion(100)
    pending.shorten_to_minimum()
    assert pending.deadline_ms == 4_000


def test_two_node_cluster_uses_the_minimum_timeout() -> None:
    assert suspicion(2).deadline_ms == 2_000


def test_local_stall_extends_the_timeout() -> None:
    pending = suspicion(100, 1, now_ms=500)
    before_ms = pending.deadline_ms
    pending.discount_stall(60_000)
    assert pending.deadline_ms == before_ms + 60_000


def test_the_next_step_follows_every_change_of_the_deadline() -> None:
    pending = suspicion(100)
    lead_ms = pending.deadline_ms - pending.next_step_ms
    pending.confirm(ReplicaId(2))
    assert pending.next_step_ms == pending.deadline_ms - lead_ms
    pending.discount_stall(60_000)
    assert pending.next_step_ms == pending.deadline_ms - lead_ms
    pending.shorten_to_minimum()
    assert pending.next_step_ms == pending.deadline_ms - lead_ms
    pending.record_final_ping(pending.next_step_ms)
    assert pending.next_step_ms == pending.deadline_ms - lead_ms + TUNING.probe_timeout_ms // 2
