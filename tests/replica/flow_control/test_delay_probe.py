"""A sender recovers when its route becomes longer, but does not mistake a narrow link for that."""

from collections import deque
from random import Random

import pytest

from bench.lag.combinations import LINKS, Link
from bench.lag.simulation import Simulation
from kvgossip.config import Tuning
from kvgossip.model.ids import Address, ReplicaId
from kvgossip.replica.flow_control.allowance import BYTES_MIN, DRAINED_BYTES, HANDOVER_BYTES, Allowance
from kvgossip.replica.gossip.batch_peers import LONG_ROUTE_REDRAW_MS, REDRAW_MS, BatchPeers
from kvgossip.replica.interface.outbox import Outbox
from kvgossip.replica.repair.request_window import MESSAGES_PER_WINDOW, WINDOW_BYTES_MIN
from kvgossip.wire.messages import Fetch, Fetched, InlineEntry
from tests.replica.manual_replica import kv
from tests.replica.repair.in_flight_driver import SESSION, Initiator


def throttled_allowance() -> Allowance:
    allowance = Allowance()
    allowance.record_delivery(100, delay_ms=20, now_ms=20)
    allowance.record_delivery(BYTES_MIN, delay_ms=700, now_ms=1_000)
    return allowance


@pytest.mark.parametrize(
    ("probe_id", "probe_ms", "grows"),
    [(1, 700, True), (1, 20, False), (1, 400, False), (1, 2_000, False), (2, 700, False)],
)
def test_allowance_grows_only_if_its_probe_is_as_late_as_the_data(
    probe_id: int, probe_ms: int, grows: bool
) -> None:
    allowance = throttled_allowance()
    assert allowance.try_start_probe(1, bytes_in_transit=0, now_ms=1_000)
    allowance.handle_probe_response(probe_id, 1_000 + probe_ms)
    allowance.record_delivery(BYTES_MIN, delay_ms=700, now_ms=3_000)
    assert (allowance.size(3_000) > BYTES_MIN) == grows
    assert not allowance.try_start_probe(2, bytes_in_transit=0, now_ms=3_000)


def test_a_fast_link_is_not_drained() -> None:
    allowance = Allowance()
    allowance.record_delivery(BYTES_MIN // 2, delay_ms=20, now_ms=20)
    assert allowance.size(20) == 2 * BYTES_MIN


def test_a_late_push_shrinks_the_allowance_at_once() -> None:
    allowance = Allowance()
    allowance.record_delivery(8 * BYTES_MIN, delay_ms=20, now_ms=2_000)
    allowance.record_delivery(8 * BYTES_MIN, delay_ms=1_040, now_ms=2_100)
    assert allowance.size(2_100) == 4 * BYTES_MIN


def test_a_moderate_rise_is_probed_too() -> None:
    allowance = Allowance()
    allowance.record_delivery(100, delay_ms=20, now_ms=20)
    allowance.record_delivery(2 * BYTES_MIN, delay_ms=500, now_ms=1_000)
    assert allowance.try_start_probe(1, bytes_in_transit=0, now_ms=1_000)


@pytest.mark.parametrize(
    ("delay_ms", "now_ms", "probes"), [(700, 20_000, False), (1_400, 20_000, True), (700, 70_000, True)]
)
def test_a_narrow_link_is_rarely_drained_again(delay_ms: int, now_ms: int, probes: bool) -> None:
    allowance = throttled_allowance()
    assert allowance.try_start_probe(1, bytes_in_transit=0, now_ms=1_000)
    allowance.handle_probe_response(1, 1_020)
    allowance.record_delivery(BYTES_MIN, delay_ms=delay_ms, now_ms=now_ms)
    assert allowance.try_start_probe(2, bytes_in_transit=0, now_ms=now_ms) == probes


def test_link_drains_before_a_probe_but_only_briefly_and_not_in_a_handover() -> None:
    allowance = throttled_allowance()
    assert not allowance.try_start_probe(1, bytes_in_transit=DRAINED_BYTES + 1, now_ms=1_000)
    assert (allowance.size(1_000), allowance.size(2_400)) == (DRAINED_BYTES, BYTES_MIN)
    allowance.begin_handover()
    assert allowance.size(1_000) == HANDOVER_BYTES


@pytest.mark.parametrize("cluster", ["3", "2+2"])
def test_writes_keep_up_on_a_longer_route(cluster: str) -> None:
    assert Simulation(cluster, "lan", 1).measure("fast", "reroute")["lag_ms"] < 4_000


@pytest.mark.parametrize(
    ("round_trip_ms", "bytes_per_ms", "grows"),
    [(700, 10_000, True), (1_500, 10_000, True), (20, 32, False), (20, 8, False)],
)
def test_repair_window_reopens_on_a_longer_route_but_not_on_a_narrow_link(
    round_trip_ms: int, bytes_per_ms: int, grows: bool
) -> None:
    initiator = Initiator()
    in_flight, now_ms, idle_at_ms = initiator.in_flight, 0, 0
    responses: deque[tuple[int, Fetched]] = deque()
    while now_ms < (10 * round_trip_ms if grows else 60_000):
        requests = initiator.take_sent()
        while not in_flight.is_full:
            requests.append(initiator.fetch(now_ms))
        for request in requests:
            assert isinstance(request, Fetch)
            size = in_flight.window.message_bytes_max if request.ranges else 0
            idle_at_ms = max(idle_at_ms, now_ms) + size // bytes_per_ms
            response = Fetched(SESSION, request.sequence, (InlineEntry(kv("k"), bytes(size)),), (), 1, 0, b"")
            responses.append((idle_at_ms + round_trip_ms, response))
        now_ms, response = responses.popleft()
        in_flight.match_response(response, now_ms)
        in_flight.remove(response.sequence)
    assert (in_flight.window.message_bytes_max > WINDOW_BYTES_MIN // MESSAGES_PER_WINDOW) == grows


@pytest.mark.parametrize(
    ("round_trip_ms", "kept_ms"), [(80, REDRAW_MS), (700, REDRAW_MS + LONG_ROUTE_REDRAW_MS)]
)
def test_targets_are_kept_longer_on_long_routes(round_trip_ms: int, kept_ms: int) -> None:
    peers = BatchPeers(Tuning(), Random(1), Outbox())
    peers.set_members(Address("local:1"), {Address(f"peer:{n}"): ReplicaId(n) for n in range(1, 40)}, ())
    targets = peers.own_targets(0)
    for link, _ in targets:
        link.allowance.record_delivery(100, delay_ms=round_trip_ms, now_ms=round_trip_ms)
    assert peers.own_targets(kept_ms - 1) == targets
    assert peers.own_targets(kept_ms) != targets


@pytest.mark.parametrize(
    ("delay_ms", "age_ms", "share"),
    [(520, 0, 0.5), (520, 1_000, 1), (100, 0, 1)],
    ids=["full", "idle", "fast"],
)
def test_only_a_saturated_link_gets_smaller_pushes(delay_ms: int, age_ms: int, share: float) -> None:
    allowance = Allowance()
    allowance.record_delivery(100, delay_ms=20, now_ms=20)
    allowance.record_delivery(4 * BYTES_MIN, delay_ms=delay_ms, now_ms=1_000)
    assert allowance.push_bytes_max(1_000 + age_ms) == share * allowance.size(1_000 + age_ms)


@pytest.mark.slow
@pytest.mark.parametrize("cluster", ["3", "2+2"])
@pytest.mark.parametrize("bits_per_s", [256_000, 512_000])
def test_an_import_keeps_a_narrow_link_busy_after_a_probe(
    cluster: str, bits_per_s: int, monkeypatch: pytest.MonkeyPatch
) -> None:
    def import_ms(round_trip_ms: int) -> int:
        monkeypatch.setitem(LINKS, "narrow", Link(round_trip_ms, bits_per_s))
        return Simulation(cluster, "narrow", 1).measure("fast", "import")["lag_ms"]

    assert import_ms(200) < 1.1 * import_ms(2)


@pytest.mark.slow
@pytest.mark.parametrize("cluster", ["3", "2+2"])
def test_small_writes_overtake_an_import_within_a_second_at_256_kbit_per_s(
    cluster: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setitem(LINKS, "narrow", Link(80, 256_000))
    assert Simulation(cluster, "narrow", 1).measure("fast", "overtake")["lag_ms"] < 1_000
