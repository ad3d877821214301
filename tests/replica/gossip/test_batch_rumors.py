"""The values of a batch reach each node once, whatever single fault occurs, and its rumor then ends."""

from collections import Counter

import pytest

from kvgossip.model.causality.node_clock import NodeClock
from kvgossip.replica.flow_control.fair_queue import IN_ORDER_MS
from kvgossip.wire.messages import RumorAnswer, RumorConfirmation, RumorFeedback, RumorIds, RumorPush
from tests.replica.gossip.batch_zone import DOT, Zone, entry


def written(count, **tuning):
    """Return a zone whose first node has just pushed the key "a", and its nodes."""
    zone = Zone(count, **tuning)
    zone.write(zone.nodes[0], entry("a"))
    return zone, zone.nodes


# -- without faults


@pytest.mark.parametrize(("count", "fanout"), [(2, 4), (5, 4), (6, 4), (7, 2), (40, 2), (40, 4)])
def test_values_reach_each_node_once_and_nobody_exceeds_the_fanout(count, fanout):
    zone, _ = written(count, fanout=fanout)
    zone.run(7)
    assert zone.counts("a") == [0] + [1] * (count - 1)
    zone.run(400)
    pushes = Counter(frame.source for frame in zone.frames(RumorPush))
    assert (pushes.total(), max(pushes.values())) == (count - 1, min(fanout, count - 1))
    assert len(zone.sent) < 5 * count
    assert zone.is_idle


def test_own_fanout_widens_only_the_first_round_of_the_writer():
    zone, (writer, *_) = written(40, fanout=2, own_fanout=8)
    zone.run(10)
    pushes = Counter(frame.source for frame in zone.frames(RumorPush))
    assert (pushes.pop(writer), max(pushes.values())) == (8, 2)


def test_a_higher_rumor_k_makes_more_contacts():
    zones = [written(20, rumor_k=rumor_k)[0] for rumor_k in (2, 5)]
    for zone in zones:
        zone.run(500)
    assert len(zones[0].frames(RumorIds)) < 20 < 50 < len(zones[1].frames(RumorIds))


@pytest.mark.parametrize("delay_ms", [1, 60])
def test_one_confirmation_spares_a_small_zone_the_later_rounds(delay_ms):
    zone, (writer, *_) = written(5)
    zone.delay_ms = lambda _: delay_ms
    zone.run(900)  # measures the round trips
    zone.sent.clear()
    for name in "bc":
        zone.write(writer, entry(name))
        zone.run(30)
    zone.run(900)
    kinds = Counter(type(frame.message) for frame in zone.sent)
    assert kinds == {RumorPush: 8, RumorAnswer: 8, RumorConfirmation: 4}


def test_a_single_peer_needs_no_confirmation():
    zone, _ = written(2)
    zone.run(500)
    assert len(zone.sent) == 2


def test_writes_share_a_batch_while_the_previous_one_is_unacknowledged():
    zone, (writer, _) = written(2)
    zone.delay_ms = lambda _: 8
    for name in "bcd":
        zone.run(4)
        zone.write(writer, entry(name))
    zone.run(30)
    assert [len(frame.message.entries) for frame in zone.frames(RumorPush)] == [1, 3]


# -- single faults


def test_member_that_the_writer_does_not_know_is_not_missed():
    zone = Zone(4)
    zone.nodes[0].set_members(zone.nodes[:3])
    zone.drops = lambda frame: zone.now_ms < 50 and frame.target is zone.nodes[3]
    zone.write(zone.nodes[0], entry("a"))
    zone.run(90)
    assert zone.frames(RumorConfirmation)
    assert zone.nodes[1].rumors.hot_count == 1
    zone.run(200)
    assert zone.counts("a") == [0, 1, 1, 1]


@pytest.mark.parametrize("count", [3, 5, 12])
def test_batch_outlives_a_writer_that_reached_one_peer(count):
    zone, (writer, successor, *_) = written(count)
    zone.drops = lambda frame: frame.target is not successor
    zone.run(1)
    zone.isolate(writer)
    zone.run(150)
    assert zone.counts("a") == [0] + [1] * (count - 1)


@pytest.mark.parametrize("fault", ["frozen", "mute", "cannot store"])
def test_no_single_node_can_keep_a_batch_from_the_others(fault):
    for position in range(1, 8):
        zone, nodes = written(8, seed=position, fanout=2)
        victim = nodes[position]
        if fault == "frozen":
            zone.isolate(victim)
        elif fault == "mute":
            zone.drops = lambda frame, victim=victim: frame.is_push and frame.source is victim
        else:
            victim.can_store = False
        zone.run(900)
        assert [node.count("a") for node in nodes[1:] if node is not victim] == [1] * 6


@pytest.mark.parametrize("lost", [RumorPush, RumorAnswer, (RumorPush, RumorIds), (RumorPush, RumorFeedback)])
def test_values_are_sent_again_only_if_they_were_lost(lost):
    zone, _ = written(2)
    zone.drops = lambda frame: zone.now_ms < 150 and isinstance(frame.message, lost)
    zone.run(500)
    assert (zone.counts("a"), zone.is_idle) == ([0, 1], True)


def test_repeated_requests_on_a_long_link_cause_one_retransmission():
    zone, _ = written(2)
    zone.drops, zone.delay_ms = lambda _: zone.now_ms < 50, lambda _: 150
    zone.run(1_500)
    assert sum(bool(frame.message.wanted) for frame in zone.frames(RumorFeedback)) > 1
    assert zone.counts("a") == [0, 1]


def test_nobody_waits_for_a_peer_that_has_become_late():
    zone, (writer, successor, *_) = written(12, fanout=2)
    zone.isolate(successor)
    zone.run(250)
    zone.write(writer, entry("b"))
    zone.run(10)
    assert zone.counts("b") == [0, 0] + [1] * 10


# -- partitions and anti-entropy


@pytest.mark.parametrize("duration_ms", [150, 700, 1_900])
def test_short_partition_is_healed_by_one_request(duration_ms):
    zone, nodes = written(6)
    zone.isolate(*nodes[1::2])
    zone.run(duration_ms)
    zone.isolate()
    zone.run(320)
    assert zone.counts("a") == [0] + [1] * 5
    zone.run(3_000)
    assert zone.counts("a") == [0] + [1] * 5
    assert not any(node.repairs for node in nodes)


def test_longer_partition_is_left_to_anti_entropy():
    zone, (writer, peer) = written(2)
    zone.isolate(peer)
    zone.run(2_500)
    assert sum(len(frame.message.rumors) for frame in zone.frames(RumorIds)) <= 3
    zone.isolate()
    zone.run(400)
    assert (writer.repairs, peer.count("a"), zone.is_idle) == ([peer], 0, True)


@pytest.mark.parametrize(
    ("batch_count", "duration_ms", "is_reconnected", "is_repaired"),
    [(5, 400, True, True), (4, 400, True, False), (5, 400, False, False), (5, 1_200, False, True)],
)
def test_peer_that_missed_many_batches_in_an_outage_is_left_to_anti_entropy(
    batch_count, duration_ms, is_reconnected, is_repaired
):
    zone = Zone(2, hot_after_exchange_max=4)
    writer, peer = zone.nodes
    zone.isolate(peer)
    for number in range(batch_count):
        zone.write(writer, entry(str(number)))
        zone.run(25)
    zone.run(duration_ms)
    zone.isolate()
    if is_reconnected:
        writer.rumors.handle_reconnected(peer.address, zone.now_ms)
    zone.run(500)
    assert (writer.repairs, len(peer.received)) == (([peer], 0) if is_repaired else ([], batch_count))


def test_peer_that_stays_silent_is_not_probed_for_ever():
    zone, (_, peer) = written(2)
    zone.isolate(peer)
    zone.run(10_000)
    assert zone.is_idle


@pytest.mark.parametrize("is_repaired", [True, False])
def test_delayed_batch_waits_for_a_repair_and_is_requested_only_if_still_missing(is_repaired):
    zone, (_, peer) = written(2)
    zone.isolate(peer)
    zone.run(500)
    zone.isolate()
    peer.is_repairing = True
    zone.run(300)
    peer.is_repairing, peer.clock = False, NodeClock().with_dots([DOT] * is_repaired)
    zone.run(500)
    assert (peer.count("a"), zone.is_idle) == (int(not is_repaired), True)


def test_lost_batch_does_not_wait_for_a_long_repair():
    zone, (_, peer) = written(2)
    peer.is_repairing = True
    zone.isolate(peer)
    zone.run(400)
    zone.isolate()
    zone.run(800)
    assert peer.count("a") == 1


def test_repair_waits_for_a_requested_batch_but_not_for_long():
    zone, (_, peer) = written(2)
    zone.drops = lambda frame: frame.is_push
    waits = []
    for duration_ms in (50, 100, 1_000):
        zone.run(duration_ms)
        waits.append(peer.rumors.inbox.is_fetching(zone.now_ms))
    assert waits == [False, True, False]


def test_repaired_entries_go_only_to_the_peers_that_lack_them():
    zone = Zone(5)
    node, source, informed, *_ = zone.nodes
    source.clock = informed.clock = NodeClock().with_dots([DOT])
    node.origin.offer_repaired(source.address, [entry("a")], zone.now_ms)
    zone.run(500)
    assert (zone.counts("a"), zone.is_idle) == ([0, 0, 0, 1, 1], True)


def test_successor_that_never_requests_a_batch_is_left_to_anti_entropy():
    zone, (_, forwarder, peer) = written(3)
    peer.can_store = False
    zone.run(3_200)
    assert forwarder.repairs == [peer]


def test_peer_with_a_full_disk_is_not_waited_for_and_is_repaired_afterward():
    zone = Zone(2)
    writer, peer = zone.nodes
    peer.can_store = False
    writer.set_members(zone.nodes, unable_to_store={peer.address})
    zone.write(writer, entry("a"))
    zone.run(150)
    assert (len(zone.sent), zone.is_idle) == (1, True)
    writer.set_members(zone.nodes)
    assert writer.rumors.handle_peer_activity(peer.address, zone.now_ms)


def test_hot_batches_and_backlogs_are_bounded():
    zone = Zone(3, rumors_hot_max=10)
    writer, _, frozen = zone.nodes
    zone.isolate(frozen)
    for number in range(40):
        zone.write(writer, entry(str(number), 5_000))
        zone.run(5)
    assert writer.rumors.hot_count <= 10
    assert writer.rumors.peers.links[frozen.address].deliveries.entry_count <= 10
    assert writer.rumors.handle_peer_activity(frozen.address, zone.now_ms)


# -- slow links


def test_batches_on_a_slow_link_are_not_requested_from_faster_peers():
    zone, (writer, _, far) = written(3)
    zone.run(500)
    zone.write(writer, entry("first", 8_000))
    zone.run(20)
    zone.delay_ms = lambda frame: 250 if (frame.source, frame.target) == (writer, far) else 1
    zone.write(writer, entry("second", 8_000))
    zone.run(1_000)
    assert far.count("second") == 1


def test_write_that_is_committed_with_an_import_overtakes_it_on_a_congested_link():
    zone = Zone(2)
    writer, peer = zone.nodes
    zone.delay_ms = lambda _: 300
    bulk = [entry(f"bulk/{number}", 3_000) for number in range(40)]
    zone.write(writer, *bulk[:20])
    zone.run(IN_ORDER_MS + 30)
    zone.write(writer, *bulk[20:30], entry("flag"), *bulk[30:])
    zone.run(350)
    assert peer.count("flag") == 1
    assert len(peer.received) < 10
    zone.run(2_500)
    assert list(peer.received.values()) == [1] * 41
