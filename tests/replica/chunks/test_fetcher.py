"""Unit tests of the receiving side of chunked transfers."""

from functools import partial

import pytest

from kvgossip.config import CHUNK_BYTES, MERGED_ENTRY_BYTES_MAX, Tuning
from kvgossip.model.digest import entry_digest
from kvgossip.model.ids import Address
from kvgossip.replica.chunks.fetcher import (
    BUSY_TRIES_MAX,
    SUSPENDED_MS,
    TRIES_MAX,
    ChunkFetcher,
    TransferOutcome,
)
from kvgossip.replica.flow_control.token_bucket import BandwidthLimit
from kvgossip.replica.interface.outbox import Outbox
from kvgossip.wire.messages import Chunk, ChunkAsk, Offer
from tests.replica.manual_replica import kv, with_tuning

A, B = Address("a:1"), Address("b:1")
SEED = 42
KEY = kv("large")
DATA = bytes(range(256)) * 1_000  # 3.9 chunks
OFFER = Offer(KEY, entry_digest(SEED, KEY, DATA), len(DATA), ())


class FetcherDriver:
    """A ``ChunkFetcher`` and its outbox."""

    def __init__(self, tuning: Tuning | None = None) -> None:
        self.outbox = Outbox()
        self.fetcher = ChunkFetcher(tuning or Tuning(), partial(entry_digest, SEED), self.outbox)

    def take_requests(self) -> list[tuple[Address, int]]:
        """Return the (peer, offset) of each request sent since the last call."""
        self.fetcher.check_invariants()
        sent = self.outbox.take()
        return [(to, request.offset) for to, request in sent if isinstance(request, ChunkAsk)]


def chunk(offset: int, data: bytes | None = None, *, offer: Offer = OFFER) -> Chunk:
    data = DATA[offset : offset + CHUNK_BYTES] if data is None else data
    return Chunk(offer.key, offer.digest, offset, data)


OFFSETS = list(range(0, len(DATA), CHUNK_BYTES))


def fetching(tuning: Tuning | None = None) -> FetcherDriver:
    driver = FetcherDriver(tuning)
    assert driver.fetcher.begin(OFFER, A, 0)
    return driver


def test_entry_is_requested_in_chunks_and_complete_when_all_arrive() -> None:
    driver = FetcherDriver()
    assert driver.fetcher.begin(OFFER, A, 0)
    assert driver.take_requests() == [(A, offset) for offset in OFFSETS]
    for offset in OFFSETS[:-1]:
        assert driver.fetcher.handle_chunk(A, chunk(offset), 1) is None
    outcome = driver.fetcher.handle_chunk(A, chunk(OFFSETS[-1]), 1)
    assert outcome is not None
    assert (outcome.offer, outcome.source, outcome.data) == (OFFER, A, DATA)
    assert driver.fetcher.next_deadline_ms() is None


@pytest.mark.parametrize(
    ("first", "data"), [(None, DATA), (bytes(CHUNK_BYTES), None)], ids=["intact", "corrupt"]
)
def test_chunks_may_come_in_any_order_and_twice_but_must_match_the_digest(first, data) -> None:
    driver = fetching()
    for offset in (*reversed(OFFSETS[1:]), *OFFSETS[1:]):
        assert driver.fetcher.handle_chunk(A, chunk(offset), 1) is None
    assert driver.fetcher.handle_chunk(A, chunk(0, first), 1).data == data


def test_chunks_in_flight_are_bounded() -> None:
    driver = fetching(with_tuning(chunks_in_flight_max=2))
    assert driver.take_requests() == [(A, 0), (A, CHUNK_BYTES)]
    driver.fetcher.handle_chunk(A, chunk(CHUNK_BYTES), 1)
    assert driver.take_requests() == [(A, 2 * CHUNK_BYTES)]


def test_a_timeout_counts_from_the_last_chunk_and_repeats_one_request_at_first() -> None:
    driver = fetching()
    driver.take_requests()
    driver.fetcher.handle_chunk(A, chunk(0), 400)
    assert driver.fetcher.next_deadline_ms() == 1_400
    assert (driver.fetcher.handle_timer(1_399), driver.take_requests()) == ([], [])
    assert (driver.fetcher.handle_timer(1_400), driver.take_requests()) == ([], [(A, OFFSETS[1])])
    assert driver.fetcher.next_deadline_ms() == 3_400
    assert (driver.fetcher.handle_timer(3_400), driver.take_requests()) == (
        [],
        [(A, OFFSETS[2]), (A, OFFSETS[3])],
    )


def test_the_timeout_follows_the_time_that_chunks_take() -> None:
    driver = fetching()
    driver.fetcher.handle_chunk(A, chunk(0), 900)
    assert driver.fetcher.next_deadline_ms() == 900 + 2 * 900


def time_out(driver: FetcherDriver, count: int) -> tuple[int, list[TransferOutcome]]:
    """Let ``count`` deadlines pass. Returns the last one and all outcomes."""
    now_ms, outcomes = 0, []
    for _ in range(count):
        now_ms = driver.fetcher.next_deadline_ms() or 0
        outcomes += driver.fetcher.handle_timer(now_ms)
        driver.take_requests()
    return now_ms, outcomes


def test_silent_source_fails_and_a_chunk_of_any_entry_resets_its_retries() -> None:
    driver = fetching()
    driver.fetcher.begin(Offer(kv("queued"), 5, len(DATA), ()), A, 0)
    now_ms, outcomes = time_out(driver, TRIES_MAX - 1)
    driver.fetcher.handle_chunk(A, chunk(0), now_ms)
    assert outcomes + time_out(driver, TRIES_MAX - 1)[1] == []
    first, queued = time_out(driver, 1)[1]
    assert (first.offer.digest, first.data, queued.offer.digest) == (OFFER.digest, None, 5)
    assert "65,536 of 256,000 bytes" in first.failure


def test_source_on_a_busy_link_gets_more_retries() -> None:
    driver = fetching()
    driver.outbox.backlog.record_frame(A, 1 << 20, 1_000_000)
    assert time_out(driver, BUSY_TRIES_MAX - 1)[1] == []
    assert len(time_out(driver, 1)[1]) == 1


def suspended(tuning: Tuning | None = None) -> tuple[FetcherDriver, int]:
    """A node whose transfer has failed after the first chunk, and the time."""
    driver = fetching(tuning)
    driver.fetcher.handle_chunk(A, chunk(0), 1)
    return driver, time_out(driver, TRIES_MAX)[0]


def test_a_failed_transfer_resumes_from_any_peer() -> None:
    driver, now_ms = suspended()
    driver.fetcher.begin(OFFER, B, now_ms)
    assert driver.take_requests() == [(B, offset) for offset in OFFSETS[1:]]
    *_, outcome = (driver.fetcher.handle_chunk(B, chunk(offset), now_ms) for offset in OFFSETS[1:])
    assert outcome is not None
    assert outcome.data == DATA


def test_the_chunks_of_a_failed_transfer_are_dropped_after_a_while() -> None:
    driver, now_ms = suspended()
    assert time_out(driver, 1) == (now_ms + SUSPENDED_MS, [])
    assert driver.fetcher.next_deadline_ms() is None


def test_suspended_transfer_is_evicted_for_a_new_one() -> None:
    driver, now_ms = suspended(with_tuning(transfer_bytes_max=len(DATA)))
    assert driver.fetcher.begin(Offer(kv("other"), 5, CHUNK_BYTES, ()), A, now_ms)
    assert driver.take_requests() == [(A, 0)]


def test_all_transfers_from_a_peer_share_a_window_that_small_entries_may_exceed() -> None:
    driver = FetcherDriver()
    for digest in range(10):
        driver.fetcher.begin(Offer(KEY, digest, len(DATA), ()), A, 0)
    assert driver.take_requests() == [(A, offset) for offset in OFFSETS]
    driver.fetcher.begin(Offer(kv("small"), 1, 5_000, ()), A, 0)
    driver.fetcher.begin(Offer(kv("other"), 1, CHUNK_BYTES, ()), B, 0)
    assert driver.take_requests() == [(A, 0), (B, 0)]


def test_small_entries_do_not_starve_a_large_one() -> None:
    driver = FetcherDriver()
    for digest in range(20):
        driver.fetcher.begin(Offer(KEY, digest, CHUNK_BYTES - 1, ()), A, 0)
    driver.take_requests()
    driver.fetcher.begin(OFFER, A, 0)
    assert driver.outbox.take() == [(A, ChunkAsk(KEY, OFFER.digest, 0))]


def test_a_new_connection_repeats_all_requests() -> None:
    driver = fetching()
    requested = driver.take_requests()
    driver.fetcher.handle_connected(B, 5)
    driver.fetcher.handle_connected(A, 5)
    assert driver.take_requests() == requested


def test_a_lost_chunk_is_requested_again_although_others_keep_arriving() -> None:
    driver = FetcherDriver()
    driver.fetcher.begin(Offer(kv("lost"), 1, 5_000, ()), A, 0)
    driver.fetcher.begin(OFFER, A, 20_000)
    driver.outbox.take()
    driver.fetcher.handle_chunk(A, chunk(0), 20_001)
    assert (A, ChunkAsk(kv("lost"), 1, 0)) in driver.outbox.take()


def test_a_version_that_is_gone_names_its_successor_if_that_has_the_same_key() -> None:
    for key, is_valid in (KEY, True), (kv("other"), False):
        driver = fetching()
        successor = Offer(key, 2, len(DATA), ())
        outcome = driver.fetcher.handle_chunk(A, Chunk(KEY, OFFER.digest, 0, b"", successor), 1)
        assert outcome == TransferOutcome(OFFER, A, None, successor=successor if is_valid else None)


def fetch_order(driver: FetcherDriver) -> list[int]:
    """Answer every request, and return the digests of the versions in the order in which they were begun."""
    digests = {}
    while sent := driver.outbox.take():
        for _, request in sent:
            digests[request.digest] = None
            driver.fetcher.handle_chunk(A, Chunk(request.key, request.digest, request.offset, b""), 1)
            driver.fetcher.check_invariants()
    return list(digests)


def test_a_successor_goes_before_the_entries_that_are_waiting() -> None:
    driver = FetcherDriver(with_tuning(chunks_in_flight_max=2))
    for digest in 1, 2, 3:
        driver.fetcher.begin(Offer(kv(str(digest)), digest, len(DATA), ()), A, 0, is_successor=digest == 3)
    assert fetch_order(driver) == [1, 3, 2]


def test_a_later_version_takes_the_place_of_one_that_is_waiting() -> None:
    driver = FetcherDriver(with_tuning(chunks_in_flight_max=2))
    running, waiting = Offer(KEY, 1, len(DATA), ()), Offer(KEY, 2, len(DATA), ())
    for offer in running, waiting, Offer(kv("last"), 3, len(DATA), ()):
        driver.fetcher.begin(offer, A, 0)
    assert driver.fetcher.find_waiting(KEY, A) == waiting
    assert driver.fetcher.replace_waiting(waiting, Offer(KEY, 4, 2 * len(DATA), ()))
    assert fetch_order(driver) == [1, 4, 3]


def test_unlimited_transfers_do_not_starve_a_limited_one() -> None:
    driver = fetching(with_tuning(chunks_in_flight_max=2))
    driver.outbox.take()
    driver.fetcher.begin(Offer(kv("repair"), 1, len(DATA), ()), A, 0, BandwidthLimit(10_000))
    assert driver.outbox.take() == [(A, ChunkAsk(kv("repair"), 1, 0))]


def test_a_version_that_is_gone_at_its_source_ends_the_transfer() -> None:
    driver = fetching()
    outcome = driver.fetcher.handle_chunk(A, chunk(CHUNK_BYTES, b""), 1)
    assert outcome is not None
    assert (outcome.data, outcome.failure) == (None, "")
    assert driver.fetcher.handle_chunk(A, chunk(0), 1) is None, "late chunks are ignored"


def test_a_chunk_of_another_length_ends_the_transfer() -> None:
    for data in (DATA[: CHUNK_BYTES - 1], DATA[: CHUNK_BYTES + 1]):
        driver = fetching()
        outcome = driver.fetcher.handle_chunk(A, chunk(0, data), 1)
        assert outcome is not None
        assert outcome.data is None


def test_unsolicited_chunks_are_ignored() -> None:
    driver = fetching()
    other = Offer(KEY, OFFER.digest + 1, len(DATA), ())
    assert driver.fetcher.handle_chunk(B, chunk(0), 1) is None
    assert driver.fetcher.handle_chunk(A, chunk(1), 1) is None
    assert driver.fetcher.handle_chunk(A, chunk(0, offer=other), 1) is None
    assert driver.fetcher.handle_chunk(A, chunk(len(DATA) + CHUNK_BYTES, b""), 1) is None
    assert driver.fetcher.next_deadline_ms() == 1_000, "none of them was progress"


def test_two_offers_of_one_version_are_one_transfer() -> None:
    driver = FetcherDriver()
    assert driver.fetcher.begin(OFFER, A, 0)
    driver.take_requests()
    assert driver.fetcher.begin(OFFER, B, 5)
    assert driver.take_requests() == []


def test_two_versions_of_a_key_do_not_mix() -> None:
    driver = FetcherDriver()
    other_data = DATA[::-1]
    other = Offer(KEY, entry_digest(SEED, KEY, other_data), len(other_data), ())
    driver.fetcher.begin(OFFER, A, 0)
    driver.fetcher.begin(other, A, 0)
    outcomes = []
    for offset in OFFSETS:
        other_chunk = other_data[offset : offset + CHUNK_BYTES]
        outcomes.append(driver.fetcher.handle_chunk(A, chunk(offset), 1))
        outcomes.append(driver.fetcher.handle_chunk(A, chunk(offset, other_chunk, offer=other), 1))
    assert [outcome.data for outcome in outcomes if outcome is not None] == [DATA, other_data]


def test_memory_for_unfinished_entries_is_bounded_and_given_back() -> None:
    driver = FetcherDriver(with_tuning(transfer_bytes_max=len(DATA) + 10))
    other = Offer(kv("other"), 5, CHUNK_BYTES, ())
    assert driver.fetcher.begin(OFFER, A, 0)
    assert not driver.fetcher.begin(other, A, 0)
    driver.fetcher.check_invariants()
    driver.fetcher.handle_chunk(A, chunk(0, b""), 1)
    assert driver.fetcher.begin(other, A, 2)


def test_empty_and_oversized_offers_are_rejected() -> None:
    driver = FetcherDriver()
    for size in (0, MERGED_ENTRY_BYTES_MAX + 1):
        assert not driver.fetcher.begin(Offer(KEY, 1, size, ()), A, 0)
    assert driver.take_requests() == []


def test_tiny_offers_count_against_the_memory_limit() -> None:
    """Otherwise a hostile peer could start an unlimited number of transfers."""
    driver = FetcherDriver(with_tuning(transfer_bytes_max=10 * CHUNK_BYTES))
    accepted = [driver.fetcher.begin(Offer(KEY, digest, 1, ()), A, 0) for digest in range(100)]
    assert accepted.count(True) == 10


def test_a_transfer_whose_source_is_gone_goes_on_with_another_node_that_offered_the_version() -> None:
    driver = fetching()
    driver.fetcher.begin(OFFER, B, 1)
    driver.take_requests()
    assert driver.fetcher.handle_timer(Tuning().exchange_timeout_ms) == []
    assert driver.take_requests() == [(B, offset) for offset in OFFSETS]
    assert driver.fetcher.handle_chunk(A, chunk(0), 1_001) is None, "a late chunk of the first still counts"
    *_, outcome = (driver.fetcher.handle_chunk(B, chunk(offset), 1_002) for offset in OFFSETS[1:])
    assert outcome is not None
    assert outcome.data == DATA


def test_an_offer_without_a_limit_does_not_lift_the_limit_on_another_source() -> None:
    driver = FetcherDriver()
    assert driver.fetcher.begin(OFFER, A, 0, BandwidthLimit(10_000))
    assert driver.take_requests() == [(A, 0)]
    assert driver.fetcher.begin(OFFER, B, 1)
    assert {source for source, _ in driver.take_requests()} == {B}
    *_, outcome = [driver.fetcher.handle_chunk(B, chunk(offset), 2) for offset in OFFSETS]
    assert outcome == TransferOutcome(OFFER, B, DATA)
    assert driver.fetcher.next_deadline_ms() is None
