"""The anti-entropy scheduler, with real exchanges over empty stores whose outcome the test controls."""

import itertools
from random import Random

import pytest

from kvgossip.config import Tuning
from kvgossip.model.ids import Address
from kvgossip.replica.flow_control.repair_limits import PeerLink
from kvgossip.replica.repair.initiator import Exchange, ExchangePhase
from kvgossip.replica.repair.scheduler import (
    BACKOFF_DOUBLINGS_MAX,
    BUSY_RETRY_MS,
    BUSY_RETRY_MS_MIN,
    FAILURE_RETRY_MS,
    ExchangeRouter,
    ExchangeScheduler,
)
from kvgossip.wire.messages import ClockShared, ExchangeOpen, ExchangeOpened
from tests.replica.stores import ExchangePeer
from tests.suites import cases

A, B, C = (Address(f"{name}:1") for name in "abc")
INTERVAL_MS = Tuning().exchange_interval_ms


class SchedulerDriver:
    """Drives a scheduler and records the exchanges that it starts."""

    def __init__(self, *targets: Address, seed: int = 1, router: ExchangeRouter | None = None) -> None:
        self.side = ExchangePeer(1)
        self.started: list[Address] = []
        self.is_receiving = False
        self.scheduler = ExchangeScheduler(
            Tuning(),
            Random(seed),
            self.start_exchange,
            lambda now_ms: self.is_receiving,
            lambda peer, at_ms, initiated: None,
            0,
            router,
        )
        self.scheduler.set_targets(targets)

    def start_exchange(self, peer: Address, now_ms: int) -> Exchange:
        self.started.append(peer)
        remote = ExchangePeer(9)
        remote.address = peer
        return self.side.open(remote, session=len(self.started), now_ms=now_ms)

    @property
    def current(self) -> Exchange:
        assert self.scheduler.current is not None
        return self.scheduler.current

    def complete(self, now_ms: int, *, roots_differ: bool = False) -> None:
        self.finish(now_ms, roots_differ=roots_differ)
        self.scheduler.handle_progress(now_ms)

    def finish(self, now_ms: int, *, roots_differ: bool) -> None:
        """Complete the exchange unnoticed by the scheduler. ``roots_differ`` simulates other writes."""
        exchange = self.current
        root = self.side.store.tree.root
        exchange.handle_opened(
            ExchangeOpened(exchange.session, root.sum, root.row_count, 5, b""),
            now_ms,
            link=PeerLink(),
        )
        exchange.handle_response(ClockShared(exchange.session, 1, 1, b"", root.sum + roots_differ), now_ms)
        assert exchange.is_finished

    def find_difference(self, now_ms: int) -> None:
        """Let the peer of the current exchange report a row that this node lacks."""
        remote = ExchangePeer(9)
        remote.put("missing")
        _, opening = self.side.outbox.take()[-1]
        assert isinstance(opening, ExchangeOpen)
        remote.responder.handle_open(self.side.address, opening, now_ms, may_receive=True)
        [(_, opened)] = remote.outbox.take()
        assert isinstance(opened, ExchangeOpened)
        self.current.handle_opened(opened, now_ms, link=PeerLink())

    def retry_at_ms(self, peer: Address) -> int:
        """Return the retry time of a peer whose exchange failed."""
        retry_at_ms = self.scheduler._queue.backoffs[peer].retry_at_ms
        assert retry_at_ms is not None
        return retry_at_ms

    def abort(self, now_ms: int) -> None:
        self.current.abort()
        self.scheduler.handle_progress(now_ms)


class RefusingRouter:
    def approve_outgoing(self, address: Address, now_ms: int) -> bool:
        return False

    def handle_periodic_round(self, now_ms: int) -> None: ...

    def handle_synced(self, address: Address, at_ms: int) -> None: ...

    def handle_ended(self, address: Address, phase: ExchangePhase, now_ms: int) -> None: ...


def syncing_with(peer: Address, *others: Address) -> SchedulerDriver:
    driver = SchedulerDriver(peer, *others)
    driver.scheduler.request(peer, 0)
    return driver


def test_the_period_is_jittered_around_the_interval() -> None:
    due_ms = [SchedulerDriver(A, seed=seed).scheduler.next_due_ms() for seed in range(200)]
    assert min(due_ms) >= INTERVAL_MS // 2
    assert max(due_ms) <= INTERVAL_MS * 3 // 2
    assert max(due_ms) - min(due_ms) > INTERVAL_MS // 2
    assert abs(sum(due_ms) / len(due_ms) - INTERVAL_MS) < INTERVAL_MS // 10


def test_a_live_peer_is_picked_each_period() -> None:
    driver = SchedulerDriver(A, B, C)
    picked = set()
    for _ in range(40):
        due_ms = driver.scheduler.next_due_ms()
        driver.scheduler.run_due(due_ms - 1)
        assert driver.scheduler.current is None
        driver.scheduler.run_due(due_ms)
        picked.add(driver.started[-1])
        driver.complete(due_ms)
    assert picked == {A, B, C}
    assert len(driver.started) == driver.scheduler.completed_count == 40


def test_periodic_round_is_skipped_without_live_peers() -> None:
    driver = SchedulerDriver()
    due_ms = driver.scheduler.next_due_ms()
    assert due_ms is not None
    driver.scheduler.run_due(due_ms)
    driver.scheduler.request_any(due_ms)
    assert driver.started == []
    later_ms = driver.scheduler.next_due_ms()
    assert later_ms is not None
    assert later_ms > due_ms


def test_requested_exchanges_run_back_to_back_in_request_order() -> None:
    driver = SchedulerDriver(A, B, C)
    for peer in (B, C, A, C):
        driver.scheduler.request(peer, 5)
    assert driver.started == [B]
    driver.complete(6)
    assert driver.started == [B, C]
    driver.abort(7)
    assert driver.started == [B, C, A]
    driver.complete(8)
    assert driver.scheduler.current is None
    assert (driver.scheduler.completed_count, driver.scheduler.failed_count) == (2, 1)


def test_request_during_an_exchange_with_the_same_peer_starts_another() -> None:
    """The first may already have compared the range that contains the update."""
    driver = syncing_with(A)
    driver.scheduler.request(A, 1)
    driver.complete(2)
    assert driver.started == [A, A]


def test_request_any_picks_a_peer_unless_one_is_already_requested() -> None:
    driver = SchedulerDriver(A, B)
    driver.scheduler.request_any(0)
    assert len(driver.started) == 1
    driver.scheduler.request_any(1)
    driver.scheduler.request_any(2)
    driver.complete(3)
    driver.complete(4)
    assert len(driver.started) == 2


def test_roots_that_differ_at_the_end_cost_one_repeat_and_no_more() -> None:
    driver = syncing_with(A)
    driver.complete(1, roots_differ=True)
    assert driver.started == [A, A]
    driver.complete(2, roots_differ=True)
    assert driver.started == [A, A]
    assert driver.scheduler.current is None
    driver.scheduler.request(A, 3)
    driver.complete(4, roots_differ=True)
    assert driver.started == [A] * 4, "a new wish may be repeated once, too"


def test_failed_exchange_is_not_retried_before_its_backoff_has_passed() -> None:
    driver = syncing_with(A)
    driver.abort(1)
    driver.scheduler.run_due(driver.retry_at_ms(A) - 1)
    assert (driver.started, driver.scheduler.failed_count) == ([A], 1)


def test_failed_exchanges_are_retried_with_exponential_backoff() -> None:
    driver = syncing_with(A)
    now_ms = 0
    for failure_count in range(BACKOFF_DOUBLINGS_MAX + 3):
        driver.abort(now_ms)
        retry_at_ms = driver.retry_at_ms(A)
        delay_ms = FAILURE_RETRY_MS << min(failure_count, BACKOFF_DOUBLINGS_MAX)
        assert now_ms + delay_ms <= retry_at_ms <= now_ms + 2 * delay_ms
        now_ms = retry_at_ms
        driver.scheduler.run_due(now_ms)
        assert driver.scheduler.current is not None
    driver.complete(now_ms)
    driver.scheduler.request(A, now_ms)
    driver.abort(now_ms)
    assert driver.retry_at_ms(A) <= now_ms + 2 * FAILURE_RETRY_MS, "one that ended well resets it"


def test_a_peer_that_is_busy_is_tried_again_soon() -> None:
    driver = syncing_with(A)
    driver.current.handle_closed(is_busy=True)
    driver.scheduler.handle_progress(10)
    assert driver.scheduler.current is None
    assert driver.scheduler.postponed_count == 1
    retry_at_ms = driver.scheduler.next_due_ms()
    assert retry_at_ms is not None
    assert 10 + BUSY_RETRY_MS_MIN <= retry_at_ms <= 10 + 2 * BUSY_RETRY_MS_MIN
    driver.scheduler.run_due(retry_at_ms)
    assert driver.started == [A, A]
    driver.current.handle_closed(is_busy=True)
    driver.scheduler.handle_progress(2_000)
    assert BUSY_RETRY_MS <= driver.scheduler.next_due_ms() - 2_000 <= 2 * BUSY_RETRY_MS


def test_a_node_of_a_large_cluster_never_retries_quickly() -> None:
    driver = SchedulerDriver(A, *(Address(f"n{number}:7701") for number in range(99)))
    driver.scheduler.request(A, 0)
    driver.current.handle_closed(is_busy=True)
    driver.scheduler.handle_progress(0)
    assert driver.scheduler.next_due_ms() >= BUSY_RETRY_MS


def test_no_exchange_starts_while_a_peer_is_pushing_entries() -> None:
    """Otherwise the same entries would be received several times."""
    driver = SchedulerDriver(A)
    driver.is_receiving = True
    driver.scheduler.request(A, 0)
    assert driver.started == []
    retry_at_ms = driver.scheduler.next_due_ms()
    assert retry_at_ms == BUSY_RETRY_MS
    driver.scheduler.run_due(retry_at_ms)
    assert driver.started == []
    driver.is_receiving = False
    driver.scheduler.run_due(2 * BUSY_RETRY_MS)
    assert driver.started == [A]


def test_planned_exchanges_with_a_dead_peer_are_canceled() -> None:
    driver = syncing_with(A, B, C)
    driver.current.handle_closed(is_busy=True)
    driver.scheduler.handle_progress(1)
    driver.scheduler.request(B, 2)
    driver.scheduler.request(C, 2)
    driver.scheduler.set_targets([B])
    driver.complete(3)
    driver.scheduler.run_due(1_000)
    assert driver.started == [A, B]


def test_exchange_with_a_dead_peer_is_aborted_and_not_retried() -> None:
    """Otherwise it would repeatedly delay the exchanges with live peers."""
    driver = syncing_with(A, B)
    driver.scheduler.request(B, 0)
    driver.scheduler.set_targets([B])
    driver.scheduler.handle_progress(1)
    assert driver.started == [A, B]
    driver.complete(2)
    for now_ms in range(0, 60_000, 100):
        driver.scheduler.run_due(now_ms)
        if driver.scheduler.current is not None:
            driver.complete(now_ms)
    assert A not in driver.started[1:]


def test_next_deadline_includes_the_current_exchange() -> None:
    driver = syncing_with(A)
    assert driver.scheduler.next_due_ms() == Tuning().exchange_timeout_ms
    driver.side.outbox.take()
    driver.scheduler.run_due(Tuning().exchange_timeout_ms)
    assert len(driver.side.outbox.take()) == 1, "its timer is the exchange's, too"


def test_silent_peer_does_not_block_the_others_forever() -> None:
    driver = syncing_with(A, B)
    driver.scheduler.request(B, 0)
    for now_ms in range(0, 20_000, 100):
        driver.scheduler.run_due(now_ms)
    assert driver.started[:2] == [A, B]
    assert driver.scheduler.failed_count >= 1


def test_unanswered_open_yields_to_a_requested_peer_after_one_timeout() -> None:
    driver = syncing_with(A, B)
    driver.scheduler.request(B, 0)
    driver.scheduler.run_due(Tuning().exchange_timeout_ms)
    assert driver.started == [A, B]


@pytest.mark.slow
def test_unreachable_peers_do_not_starve_reachable_ones() -> None:
    """Seed 494: nine of ten members are reported alive, but are unreachable from this node."""
    unreachable = [Address(f"far{i}:1") for i in range(9)]
    driver = SchedulerDriver(*unreachable, A)
    synced_ms = []
    for now_ms in range(0, 300_000, 100):
        driver.scheduler.run_due(now_ms)
        current = driver.scheduler.current
        if current is None:
            continue
        if current.peer == A:
            synced_ms.append(now_ms)
            driver.complete(now_ms)
        elif now_ms % 1_000 == 0:
            driver.abort(now_ms)
    assert len(synced_ms) >= 10
    pauses = [b - a for a, b in itertools.pairwise(synced_ms[3:])]
    assert max(pauses) <= 4 * INTERVAL_MS


def test_failed_exchange_is_followed_immediately_by_one_with_another_peer() -> None:
    driver = syncing_with(A, B)
    driver.abort(0)
    assert driver.started == [A, B]
    driver.abort(0)
    assert driver.started == [A, B], "not round and round"


def test_retries_alternate_with_requested_exchanges() -> None:
    driver = syncing_with(A, B, C)
    driver.scheduler.request(B, 0)
    driver.abort(0)
    driver.scheduler.run_due(driver.retry_at_ms(A))
    driver.scheduler.request(C, 2_000)
    driver.complete(2_000)
    assert driver.started == [A, B, A]
    driver.abort(2_000)
    assert driver.started == [A, B, A, C]


@pytest.mark.slow
def test_constant_requests_do_not_starve_retries() -> None:
    driver = syncing_with(A, B, C)
    driver.abort(0)
    for now_ms in range(0, 10_000, 10):
        driver.scheduler.run_due(now_ms)
        driver.scheduler.request_each(now_ms)
        if driver.scheduler.current is not None and driver.scheduler.current.peer != A:
            driver.complete(now_ms)
    assert A in driver.started[1:]


@pytest.mark.slow
@cases("seed", range(30), quick=3, ci=7)
def test_random_inputs_keep_the_deadline_in_the_future_and_starve_no_peer(seed: int) -> None:
    rng = Random(seed)
    peers = [A, B, C][: rng.randrange(1, 4)]
    driver = SchedulerDriver(*peers, seed=seed)
    scheduler, now_ms = driver.scheduler, 0

    def run_for(duration_ms: int) -> None:
        for at_ms in range(now_ms, now_ms + duration_ms, 100):
            scheduler.run_due(at_ms)
            if scheduler.current is not None:
                driver.complete(at_ms)

    for _ in range(200):
        peer, current = rng.choice(peers), scheduler.current
        match rng.randrange(8):
            case 0:
                scheduler.request(peer, now_ms)
            case 1:
                scheduler.request_soon(peer, now_ms)
            case 2:
                driver.is_receiving = not driver.is_receiving
            case 3:
                scheduler.set_targets(rng.sample(peers, rng.randrange(len(peers) + 1)))
                scheduler.handle_progress(now_ms)
            case 4 if current is not None:
                driver.abort(now_ms)
            case 5 if current is not None:
                current.handle_closed(is_busy=rng.random() < 0.5)
                scheduler.handle_progress(now_ms)
            case 6:
                scheduler.handle_synced_by_peer(peer)
            case _:
                scheduler.request_each(now_ms)
        due_ms = scheduler.next_due_ms()
        assert due_ms is not None
        now_ms = max(now_ms, due_ms) if rng.random() < 0.6 else now_ms + rng.randrange(50)
        scheduler.run_due(now_ms)
        retry_at_ms = scheduler.next_due_ms()
        assert retry_at_ms is not None
        assert retry_at_ms > now_ms
        assert set(scheduler._queue.backoffs) <= set(scheduler._targets)
    driver.is_receiving = False
    scheduler.set_targets(peers)
    driver.started.clear()
    run_for(200_000)
    assert set(driver.started) == set(peers)


def test_failed_peer_is_chosen_if_it_is_the_only_one() -> None:
    driver = syncing_with(A)
    driver.abort(0)
    driver.scheduler.request_any(1)
    assert driver.started == [A, A]


def test_retry_is_canceled_when_the_peer_completes_its_own_exchange() -> None:
    driver = syncing_with(A)
    driver.abort(0)
    driver.scheduler.handle_synced_by_peer(A)
    driver.scheduler.run_due(4_000)
    assert driver.started == [A]


def test_waiting_peer_interrupts_neither_a_recent_open_nor_a_repair() -> None:
    driver, timeout_ms = SchedulerDriver(A, B), Tuning().exchange_timeout_ms
    driver.scheduler.request(A, 0)
    driver.scheduler.request(B, 0)
    driver.scheduler.run_due(timeout_ms - 1)
    driver.find_difference(timeout_ms - 1)
    driver.scheduler.run_due(3 * timeout_ms)
    assert driver.started == [A]


def test_exchange_is_not_repeated_with_a_peer_that_has_just_left() -> None:
    driver = syncing_with(A)
    driver.finish(1, roots_differ=True)
    driver.scheduler.set_targets([])
    driver.scheduler.handle_progress(1)
    assert driver.started == [A]


def test_messages_of_another_peer_or_an_earlier_session_do_not_reach_the_current_exchange() -> None:
    """Sequence numbers restart in each session, so a late response would pass for that of a new request."""
    driver = syncing_with(A)
    earlier = driver.current.session
    driver.abort(1)
    driver.scheduler.request(A, 1)
    assert driver.scheduler.find_session(A, driver.current.session) is driver.current
    assert driver.scheduler.find_session(A, earlier) is None
    assert driver.scheduler.find_session(B, driver.current.session) is None


def test_router_cannot_refuse_the_handover_of_a_leaving_node() -> None:
    driver = SchedulerDriver(A, router=RefusingRouter())
    driver.scheduler.request(A, 0)
    assert driver.started == []
    driver.scheduler.request_urgently(A, 1)
    assert driver.started == [A]


def test_held_exchange_starts_without_a_timer_once_the_node_is_free() -> None:
    driver = SchedulerDriver(A)
    driver.is_receiving = True
    driver.scheduler.request(A, 0)
    driver.is_receiving = False
    assert driver.scheduler.has_work()
    driver.scheduler.handle_progress(1)
    assert driver.started == [A]


def test_exchange_counts_as_a_delay_only_once_it_has_found_a_difference() -> None:
    """A delay makes the node probe its peers for freshness, which routine exchanges should not cause."""
    driver = SchedulerDriver(A)
    driver.scheduler.request(A, 5)
    assert driver.scheduler.delayed_since_ms is None
    driver.find_difference(10)
    assert driver.scheduler.delayed_since_ms == 5


def test_delay_of_a_held_exchange_does_not_restart_when_its_repair_begins() -> None:
    driver = SchedulerDriver(A)
    driver.is_receiving = True
    driver.scheduler.request(A, 5)
    driver.is_receiving = False
    driver.scheduler.run_due(1_000)
    driver.find_difference(1_001)
    assert driver.scheduler.delayed_since_ms == 5
