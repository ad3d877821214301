"""Flows share a link by bytes, a new flow goes first, and none starves."""

from kvgossip.replica.flow_control.fair_queue import PREFIX_BUCKETS, QUANTUM_BYTES, FairQueue, flow_of


def filled(**flows):
    """Each flow is given as the number and the size of its items."""
    queue = FairQueue()
    for flow, (count, size) in flows.items():
        for number in range(count):
            queue.put(f"{flow}{number}", f"{flow}{number}", flow, size)
    return queue


def take(queue, count):
    taken = [queue.take_next() for _ in range(count)]
    queue.check_invariants()
    return taken


def test_new_flow_goes_first_and_each_flow_keeps_its_order():
    assert take(filled(a=(100, 300), b=(2, 300)), 4) == ["b0", "b1", "a0", "a1"]


def test_flows_get_equal_bytes_whatever_the_size_of_their_items():
    taken = take(filled(a=(500, 256), b=(500, 8_192)), 330)
    assert sum(item[0] == "b" for item in taken) == 10


def test_flow_that_keeps_emptying_starves_no_other():
    queue, taken = filled(a=(10, 1_000)), []
    for _ in range(20):
        queue.put("b", "b", "b", 1_000)
        taken += take(queue, 1)
    assert "a9" in taken


def test_replacement_keeps_its_place():
    queue = filled(a=(3, 10))
    queue.put("a1", "new", "b", 20)
    assert queue.size_bytes == 40
    assert take(queue, 3) == ["a0", "new", "a2"]


def test_only_an_idle_flow_overtakes_and_only_a_little_until_there_is_room():
    queue = filled(a=(1, 10))
    assert not queue.try_overtake("a", 10)
    assert [queue.try_overtake("b", QUANTUM_BYTES // 2) for _ in range(3)] == [True, True, False]
    queue.record_room()
    assert queue.try_overtake("b", QUANTUM_BYTES)


def test_overflow_spares_the_short_flows():
    queue = filled(a=(1, 10), b=(5, 10), c=(1, 10))
    queue.drop_longest_flow()
    assert sorted(take(queue, len(queue))) == ["a0", "c0"]


def test_flow_depends_on_the_first_segment_and_the_size():
    assert flow_of(b"\1bulk/a/1", 300) == flow_of(b"\1bulk/b/2", 310)
    assert len({flow_of(b"\1bulk/1", 300), flow_of(b"\1bulk/1", 30), flow_of(b"\1services/1", 300)}) == 3
    assert len({flow_of(b"\1%d" % number, 300) for number in range(500)}) == 1
    assert len({flow_of(b"\1%d:x" % number, 300) for number in range(500)}) == PREFIX_BUCKETS
