"""Deferred rumors are dropped when their delivery is confirmed, and are gossiped otherwise."""

import pytest

from kvgossip.model.ids import Address
from kvgossip.protocol.replication_log.deferred_rumors import DeferredRumors
from kvgossip.wire.messages import NOT_ALL_REACHABLE, DeliveryConfirmation
from tests.protocol.stores import with_tuning

A, B = Address("a:1"), Address("b:1")
MEMBERS = 7
NOTHING_YET = DeliveryConfirmation(MEMBERS, 0, 0)


class DeferralDriver:
    """Drives ``DeferredRumors``. Each letter stands for the update at one log position."""

    def __init__(self, **changes: int) -> None:
        self.forwarded: list[tuple[Address, str]] = []
        self.deferred: DeferredRumors[str] = DeferredRumors(
            with_tuning(**changes),
            lambda sender, updates, _: self.forwarded.append((sender, "".join(updates))),
        )
        self.deferred.members_fingerprint = MEMBERS

    def defer(
        self, sender: Address, updates: str, start: int, confirmation: DeliveryConfirmation = NOTHING_YET
    ) -> None:
        self.deferred.defer(sender, updates, confirmation, start=start, end=start + len(updates), now_ms=0)

    def timer(self, now_ms: int) -> list[tuple[Address, str]]:
        self.deferred.handle_timer(now_ms)
        self.deferred.check_invariants()
        taken, self.forwarded = self.forwarded, []
        return taken


def test_confirmed_updates_are_dropped() -> None:
    driver = DeferralDriver()
    driver.defer(A, "xy", 10)
    driver.deferred.handle_confirmation(A, DeliveryConfirmation(MEMBERS, 10, 12), 20)
    assert (driver.deferred.suppressed_count, driver.deferred.next_deadline_ms(), driver.timer(5_000)) == (
        2,
        None,
        [],
    )


@pytest.mark.parametrize(("wait_ms", "due_ms"), [(0, 100), (400, 400), (2**32 - 1, 1_000)])
def test_unconfirmed_updates_are_forwarded_once_after_a_bounded_wait(wait_ms: int, due_ms: int) -> None:
    driver = DeferralDriver()
    driver.defer(A, "xy", 10, NOTHING_YET._replace(wait_ms=wait_ms))
    assert (driver.deferred.next_deadline_ms(), driver.timer(due_ms - 1)) == (due_ms, [])
    assert driver.timer(due_ms) == [(A, "xy")]
    assert (driver.timer(due_ms), driver.deferred.next_deadline_ms()) == ([], None)


@pytest.mark.parametrize(
    ("sender", "confirmation"),
    [
        pytest.param(A, DeliveryConfirmation(MEMBERS, 11, 12), id="begins later"),
        pytest.param(A, DeliveryConfirmation(MEMBERS, 10, 11), id="ends earlier"),
        pytest.param(A, DeliveryConfirmation(MEMBERS + 1, 10, 12), id="other members"),
        pytest.param(B, DeliveryConfirmation(MEMBERS, 10, 12), id="other writer"),
    ],
)
def test_unrelated_confirmation_drops_nothing(sender: Address, confirmation: DeliveryConfirmation) -> None:
    driver = DeferralDriver()
    driver.defer(A, "xy", 10)
    driver.deferred.handle_confirmation(sender, confirmation, 0)
    assert driver.timer(100) == [(A, "xy")]


def test_confirmation_drops_only_the_pushes_that_it_covers() -> None:
    driver = DeferralDriver()
    for start, updates in enumerate("xyz"):
        driver.defer(A, updates, start)
    driver.deferred.handle_confirmation(A, DeliveryConfirmation(MEMBERS, 1, 2), 0)
    assert driver.timer(100) == [(A, "x"), (A, "z")]


def test_two_nodes_without_a_fingerprint_do_not_agree() -> None:
    driver = DeferralDriver()
    driver.deferred.members_fingerprint = NOT_ALL_REACHABLE
    assert not driver.deferred.matches_membership(DeliveryConfirmation(NOT_ALL_REACHABLE, 10, 12))


def test_further_pushes_extend_the_wait_for_their_own_sender_up_to_the_time_out() -> None:
    driver = DeferralDriver()
    driver.defer(A, "x", 0)
    driver.defer(B, "y", 0)
    forwarded = {}
    for now_ms in range(50, 1_500, 50):
        driver.deferred.handle_confirmation(A, NOTHING_YET, now_ms)
        forwarded |= dict.fromkeys(driver.timer(now_ms), now_ms)
    assert forwarded == {(B, "y"): 100, (A, "x"): 1_000}


def test_updates_are_forwarded_immediately_when_the_buffer_is_full() -> None:
    driver = DeferralDriver(rumors_hot_max=3)
    driver.defer(A, "wx", 0)
    driver.defer(B, "yz", 0)
    assert (driver.timer(0), driver.deferred.deferred_count) == ([(B, "yz")], 2)
