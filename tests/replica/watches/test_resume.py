"""After garbage collection, a watch is reset if it may have missed a delete, and resumes otherwise."""

import pytest

from kvgossip.model.ids import Key, Kind, element_bounds, make_collection_key, make_element_key
from kvgossip.replica.reads.view import read_view
from kvgossip.replica.watches.resume import RESET_TOMBSTONES_COLLECTED
from kvgossip.replica.watches.target import WatchTarget
from kvgossip.replica.writes.operations import DropCollection, Increment, Touch
from tests.replica.gc.fast_gc import fast_gc_node, is_collected, three_node_cluster
from tests.replica.history.recorded import HOUR_MS
from tests.replica.manual_replica import kv, mv, run
from tests.replica.watches.watch_client import ALL, MV, resume, take_token

pytestmark = pytest.mark.slow

SET = make_collection_key(Kind.SET, b"s")
MEMBER = make_element_key(SET, b"a")
MEMBERS = WatchTarget((Key(element_bounds(SET)[0]),), collection=SET)
RESET = [RESET_TOMBSTONES_COLLECTED]


def delete(node, key):
    node.write(key, None, context=read_view(node.replica.rows, key, lambda: node.now.wall_ms).context)


def collect(nodes, key):
    for _ in range(60):
        run(nodes, 1_000)
        if all(is_collected(node, key) for node in nodes):
            return
    raise AssertionError("the row was not collected")


@pytest.mark.parametrize(
    ("key", "target"), [(kv("a"), ALL), (mv("a"), MV), (MEMBER, MEMBERS)], ids=["kv", "mv", "set"]
)
def test_only_a_token_that_lacks_a_collected_delete_is_reset(key, target):
    n1, *_ = nodes = three_node_cluster()
    n1.write(key, b"")
    before = take_token(n1, target)
    delete(n1, key)
    after = take_token(n1, target)
    later = Key(key[:-1] + b"b")
    n1.write(later, b"")
    collect(nodes, key)
    for node in nodes:
        assert resume(node, after, target) == ([], [later[1:].decode()])
        assert resume(node, before, target)[0] == RESET


def test_a_collected_delete_of_another_data_type_causes_no_reset():
    node = fast_gc_node()
    token = take_token(node)
    node.write(mv("a"), b"1")
    delete(node, mv("a"))
    collect([node], mv("a"))
    assert resume(node, token) == ([], [])


@pytest.mark.parametrize("is_new", [False, True], ids=["restarted", "joined"])
def test_a_node_that_does_not_know_what_was_collected_resets(is_new):
    node = fast_gc_node()
    node.write(kv("a"), b"1")
    token = take_token(node)
    delete(node, kv("a"))
    collect([node], kv("a"))
    other = fast_gc_node("n2", "n1", start=2) if is_new else fast_gc_node(store=node.store, start=2)
    run([node, other] if is_new else [other], 5_000)
    assert resume(other, token)[0] == RESET


def test_a_missed_delete_of_a_counter_resets_although_a_concurrent_delete_won():
    n1, n2, n3 = nodes = three_node_cluster()
    n1.apply(Increment(kv("a"), 1))
    run(nodes, 200)
    n1.apply(Increment(kv("a"), 1))
    run(nodes, 200, drops=lambda send: send.to == n2.address)
    delete(n1, kv("a"))  # resets both increments
    run(nodes, 10, partitioned=nodes)
    delete(n2, kv("a"))  # wins, but resets only the first
    run([n2, n3], 200)
    assert n3.bodies(kv("a")) == [b"1"]
    token = take_token(n3)
    collect(nodes, kv("a"))
    assert [resume(node, token)[0] for node in nodes] == [RESET] * 3


def test_a_missed_delete_of_a_whole_set_resets_as_soon_as_its_members_are_gone():
    node = fast_gc_node()
    node.write(MEMBER, b"")
    node.apply(Touch(SET, node.now.wall_ms + HOUR_MS))
    token = take_token(node, MEMBERS)
    node.apply(DropCollection(SET))
    for key in (MEMBER, SET):
        collect([node], key)
        assert resume(node, token, MEMBERS)[0] == RESET
