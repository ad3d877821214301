"""When an origin sends a batch, what the batch holds, and how much room the peers leave for more."""

import pytest

from kvgossip.config import Tuning
from kvgossip.replica.gossip.backpressure import measure_room
from kvgossip.replica.gossip.pushes import PARTIAL_BATCH_DELAY_MS
from kvgossip.wire.messages import RumorAnswer, RumorPush
from tests.replica.gossip.batch_zone import DOT, Node, entry

MEDIUM_BYTES = 60_000


class Writer(Node):
    """A node whose peers, one for each letter, are played by the test."""

    def __init__(self, peers, **changes):
        super().__init__("writer", Tuning(**changes), seed=0)
        self.rumors.set_members(self.address, dict.fromkeys(peers, 1), fingerprint=1, unable_to_store=())

    def write(self, names, now_ms, size=10, superseded=None):
        self.origin.room(now_ms)
        self.origin.add([entry(name, size) for name in names], superseded or {}, now_ms)
        return self.timer(now_ms)

    def ack(self, sent, now_ms):
        for to, push in sent:
            self.rumors.handle_ack(to, RumorAnswer(push.sequence, b"\1" * len(push.entries)), now_ms)
            self.origin.handle_delivered(now_ms)
        return self.timer(now_ms)

    def timer(self, now_ms):
        self.origin.send_due(now_ms)
        self.rumors.handle_timer(now_ms)
        self.origin.check_invariants()
        self.rumors.check_invariants()
        pushes = [(to, push) for to, push in self.outbox.take() if isinstance(push, RumorPush)]
        return sorted(pushes, key=lambda each: each[0])


def summarize(sent):
    """Format each push as "a:xy": its peer and its keys."""
    return [f"{to}:" + "".join(entry.key[1:].decode() for entry in push.entries) for to, push in sent]


def test_writes_are_coalesced_and_sent_to_every_peer_in_order():
    writer = Writer("ab", rumor_coalesce_ms=2)
    assert writer.write("y", 0) + writer.write("x", 1) == []
    assert summarize(writer.timer(2)) == ["a:yx", "b:yx"]
    assert writer.timer(2) == []


def test_an_unacknowledged_batch_delays_a_partial_one_but_not_a_full_one():
    writer = Writer("a", batch_rows_max=2)
    writer.write("w", 0)
    assert writer.write("x", 5) + writer.timer(PARTIAL_BATCH_DELAY_MS - 1) == []
    assert summarize(writer.timer(PARTIAL_BATCH_DELAY_MS)) == ["a:x"]
    assert summarize(writer.write("yz", PARTIAL_BATCH_DELAY_MS + 1)) == ["a:yz"]


def test_batch_that_is_full_by_size_is_sent_at_once():
    writer = Writer("a")
    writer.write("a", 0)
    assert writer.write("bcde", 5, MEDIUM_BYTES) == []
    assert writer.write("f", 10, MEDIUM_BYTES)


@pytest.mark.parametrize("limit", [{"batch_rows_max": 2}, {"batch_bytes_max": 200}], ids=["rows", "bytes"])
def test_a_batch_ends_at_its_limits(limit):
    assert summarize(Writer("a", **limit).write("wxyz", 0, size=100)) == ["a:wx", "a:yz"]


def test_superseded_dots_are_sent_with_their_entry():
    sent = Writer("a", batch_rows_max=2).write("wxyz", 0, superseded={3: (DOT,)})
    assert [[each.item_index for each in push.superseded] for _, push in sent] == [[], [1]]


@pytest.mark.parametrize(("coalesce_ms", "next_write_ms"), [(0, 20), (8, 25)])
def test_writes_that_waited_for_an_ack_share_a_batch_with_the_next_write(coalesce_ms, next_write_ms):
    writer = Writer("a", rumor_coalesce_ms=coalesce_ms)
    first = writer.write("x", 10 - coalesce_ms) + writer.timer(10)
    sent = writer.write("y", 15) + writer.ack(first, 19) + writer.write("z", next_write_ms)
    assert summarize(sent + writer.timer(27)) == ["a:yz"]


def test_an_ack_covers_only_its_own_batch():
    writer = Writer("a", batch_rows_max=1)
    first, second = writer.write("xy", 0)
    writer.ack([second, second], 3)
    assert writer.rumors.unreplicated_count == 1
    writer.ack([first], 4)
    assert writer.rumors.unreplicated_count == 0


# -- pacing


def busy_writer(round_trips_ms=(45, 45, 45), names="abcdefgh"):
    """Return a node that sent a batch at 50 ms, after measuring the given round-trip times."""
    writer = Writer("abc", batch_rows_max=16)
    for push, round_trip_ms in zip(writer.write(names, 0), round_trips_ms, strict=True):
        writer.ack([push], round_trip_ms)
    writer.ack(writer.write("x", 50), 51)
    return writer


@pytest.mark.parametrize(("round_trip_ms", "next_ms"), [(20, 50 + 40), (45, 50 + 80)])
def test_busy_writer_pauses_for_two_round_trips_but_less_than_a_round(round_trip_ms, next_ms):
    writer = busy_writer((round_trip_ms,) * 3)
    assert writer.write("y", 54) + writer.write("z", 60) + writer.timer(next_ms - 1) == []
    assert summarize(writer.timer(next_ms)) == ["a:yz", "b:yz", "c:yz"]


@pytest.mark.parametrize(
    ("round_trips_ms", "names"),
    [((19, 19, 19), "abcdefgh"), ((1, 1, 45), "abcdefgh"), ((45, 45, 45), "abcde")],
    ids=["quick peers", "one slow peer", "few writes"],
)
def test_writer_does_not_pause_with_fast_peers_or_few_writes(round_trips_ms, names):
    assert summarize(busy_writer(round_trips_ms, names).write("y", 54)) == ["a:y", "b:y", "c:y"]


@pytest.mark.parametrize(("count", "size"), [(15, 10), (2, 100_000)], ids=["rows", "bytes"])
def test_a_full_batch_ends_the_pause(count, size):
    writer = busy_writer()
    assert writer.write("y" * count, 54, size) == []
    assert {to for to, _ in writer.write("z", 60, size)} == set("abc")


def test_client_waiting_for_acks_suspends_pacing():
    writer = busy_writer()
    assert writer.write("y", 54) == []
    writer.origin.end_pause(60)
    sent = writer.timer(60)
    assert summarize(sent) == ["a:y", "b:y", "c:y"]
    writer.ack(sent, 63)
    assert summarize(writer.write("z", 64)) == ["a:z", "b:z", "c:z"]


# -- backpressure


def after_one_batch(*, delay_to_b_ms):
    writer = Writer("ab")
    writer.ack(writer.write("w", 0), 1)
    to_a, to_b = writer.write("x", 5, MEDIUM_BYTES)
    writer.ack([to_a], 6)
    writer.ack([to_b], 5 + delay_to_b_ms)
    return writer.origin


def test_fast_links_take_larger_entries_until_the_measurement_expires():
    origin = after_one_batch(delay_to_b_ms=5)
    assert min(origin.room(10).free_bytes, origin.room(10).entry_bytes_max) > 3 * MEDIUM_BYTES
    assert origin.room(1_000).free_bytes < MEDIUM_BYTES
    assert origin.room(1_000).entry_bytes_max == Tuning().inline_bytes_max


def test_one_slow_link_limits_the_entries_and_the_backlog():
    room = after_one_batch(delay_to_b_ms=900).room(905)
    assert room.free_bytes < MEDIUM_BYTES < room.entry_bytes_max < 2 * MEDIUM_BYTES


def test_the_smallest_allowance_limits_the_size_of_an_entry():
    assert measure_room([(200_000, 0, 1), (100_000, 0, 1)], 0, Tuning()).entry_bytes_max == 100_000


def test_an_unresponsive_peer_does_not_use_up_the_room_of_the_others():
    writer = Writer("ab")
    idle_bytes = writer.origin.room(0).free_bytes
    writer.ack(writer.write("x", 0, 40_000)[:1], 1)
    assert writer.origin.room(1_000).free_bytes < 0
    for now_ms in range(1_000, 2_200, 100):
        writer.timer(now_ms)
    assert writer.origin.room(2_200).free_bytes == idle_bytes


def test_a_new_replica_at_a_known_address_is_not_mistaken_for_the_old_one():
    writer = Writer("a")
    writer.ack(writer.write("x", 0), 1)
    writer.rumors.set_members(writer.address, {"a": 99}, fingerprint=2, unable_to_store=())
    writer.write("y", 5)
    assert [peer.replica for peer in writer.origin.recipients_lacking(writer.origin.end - 1)] == [99]
