"""The states of a ``BatchLink``, and the bookkeeping of its ``Deliveries``."""

import re

import pytest

from kvgossip.config import Tuning
from kvgossip.model.ids import Address, ReplicaId
from kvgossip.replica.gossip import batch_link
from kvgossip.replica.gossip.batch import RumorBatch
from kvgossip.replica.gossip.batch_link import BatchDelivery, BatchLink, BatchLinkState, Deliveries
from kvgossip.replica.gossip.pushes import BACKLOG_BYTES_MAX, TIMEOUTS_MAX
from kvgossip.replica.interface.outbox import Outbox
from kvgossip.wire.messages import NO_ARC, InlineEntry

TUNING = Tuning()
ROUND_MS = TUNING.rumor_interval_ms


def batch(batch_id):
    return RumorBatch(batch_id, (InlineEntry(b"key", b"value"),), (), since_ms=0)


def link_with_push():
    link = BatchLink(Address("peer:1"), ReplicaId(1), TUNING, Outbox())
    link.push(batch(1), NO_ARC, 0)
    return link


def one_in_each_stage(entries_max=3):
    deliveries = Deliveries(entries_max)
    assert all(deliveries.try_admit(batch(batch_id)) for batch_id in (1, 2, 3))
    deliveries.start(BatchDelivery(batch(1), NO_ARC), 0)
    deliveries.enqueue(BatchDelivery(batch(2), NO_ARC))
    deliveries.offer(BatchDelivery(batch(3), NO_ARC, announcement=5))
    return deliveries


def ids_in(deliveries):
    deliveries.check_invariants()
    ids = [batch_id for batch_id in range(5) if batch_id in deliveries]
    assert deliveries.entry_count == len(ids)
    return ids


def test_the_table_lists_every_state():
    assert re.findall(r"(?m)^\| ([A-Z]+) ", batch_link.__doc__ or "") == [
        state.name for state in BatchLinkState
    ]


@pytest.mark.parametrize("round_trip_ms", [0, 30])
def test_a_silent_peer_is_late_and_stalls_only_after_an_announcement(round_trip_ms):
    link = link_with_push()
    link.round_trip_ms = round_trip_ms
    late_ms = ROUND_MS + 2 * round_trip_ms
    stalled_ms = late_ms + 2 * (ROUND_MS + round_trip_ms) + 1
    assert link.state(late_ms - 1) is BatchLinkState.TIMELY
    assert link.state(late_ms) is link.state(stalled_ms) is BatchLinkState.LATE
    link.announce([], late_ms)
    assert link.state(stalled_ms - 1) is BatchLinkState.LATE
    assert link.state(stalled_ms) is BatchLinkState.STALLED
    link.handle_delivered(1, stalled_ms, is_ack=False)
    link.handle_recovered(stalled_ms)
    assert link.state(stalled_ms) is BatchLinkState.TIMELY


def test_an_unresponsive_peer_gets_no_pushes_until_its_next_frame():
    link, now_ms = link_with_push(), TIMEOUTS_MAX * TUNING.rumor_timeout_ms
    link.handle_timer(now_ms)
    link.push(batch(2), NO_ARC, now_ms)
    assert link.state(now_ms) is BatchLinkState.UNRESPONSIVE
    assert ids_in(link.deliveries) == []
    assert link.handle_activity(now_ms)
    assert link.state(now_ms) is BatchLinkState.TIMELY


def test_a_push_that_has_arrived_stays_in_flight_until_it_is_stored():
    deliveries = one_in_each_stage()
    assert deliveries.end_transit(1, 10)
    assert deliveries.end_transit(1, 20) is None
    assert (deliveries.bytes_in_transit, ids_in(deliveries)) == (0, [1, 2, 3])
    assert deliveries.remove_in_flight(1)
    assert ids_in(deliveries) == [2, 3]


@pytest.mark.parametrize(
    ("remove", "remaining"),
    [
        (lambda deliveries: deliveries.withdraw_offers(4), [1, 2, 3]),
        (lambda deliveries: deliveries.withdraw_offers(5), [1, 2]),
        (lambda deliveries: deliveries.remove_waiting(1), [1, 2, 3]),
        (lambda deliveries: deliveries.remove_waiting(2), [1, 3]),
        (Deliveries.drop_waiting, [1]),
        (Deliveries.clear, []),
    ],
)
def test_a_removal_affects_only_its_stages(remove, remaining):
    deliveries = one_in_each_stage()
    remove(deliveries)
    assert ids_in(deliveries) == remaining


def test_the_backlog_is_limited_in_entries_and_in_bytes():
    assert not one_in_each_stage(entries_max=3).try_admit(batch(4))
    deliveries, large = one_in_each_stage(entries_max=4), batch(4)
    large.size = BACKLOG_BYTES_MAX - 3 * batch(1).size + 1
    assert not deliveries.try_admit(large)
    large.size -= 1
    assert deliveries.try_admit(large)
