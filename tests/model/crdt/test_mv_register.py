"""``mv`` entries: the traps of dotted version vectors by name, and clients that know what they were shown."""

from dataclasses import dataclass, field

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from kvgossip.model.causality.dot import Dot
from kvgossip.model.causality.hlc import Stamp
from kvgossip.model.causality.version_vector import VersionVector
from kvgossip.model.crdt.mv_register import CONTEXT_RUNS_MAX, MvRegister, Sibling, find_repeated, write_mv
from kvgossip.model.crdt.value import Value
from kvgossip.model.ids import ReplicaId
from tests.hypothesis_inputs import examples
from tests.model.strategies import LAWS

A, B, C = ReplicaId(1), ReplicaId(2), ReplicaId(3)
EMPTY = VersionVector()


def sibling(replica: ReplicaId, counter: int, body: bytes | None = b"v") -> Sibling:
    return Sibling(Dot(replica, counter), Stamp(counter), None if body is None else Value(body))


def put(
    current: MvRegister | None,
    context: VersionVector | None,
    replica: ReplicaId,
    counter: int,
    body: bytes | None = None,
) -> MvRegister:
    """A value of its own, unless ``body`` says otherwise."""
    return write_mv(current, context, sibling(replica, counter, body or b"%d-%d" % (replica, counter)))[0]


def delete(
    current: MvRegister, context: VersionVector | None, replica: ReplicaId, counter: int
) -> MvRegister:
    return write_mv(current, context, sibling(replica, counter, None))[0]


def test_a_write_without_a_context_is_concurrent_with_everything() -> None:
    entry = put(put(None, None, A, 1), None, A, 2)
    assert entry.dots() == (Dot(A, 1), Dot(A, 2))


def test_a_write_replaces_exactly_what_its_context_saw() -> None:
    both = put(put(None, None, A, 1), None, B, 1)
    entry = put(both, VersionVector.up_to([Dot(A, 1)]), C, 1)
    assert entry.dots() == (Dot(B, 1), Dot(C, 1))


def test_the_context_of_an_answer_covers_no_value_that_stands_beside_it() -> None:
    """Alice and Bob write at one node, and meet at another: what Bob saw there is not what Alice wrote."""
    alice = put(None, None, A, 1)
    both, bob = write_mv(alice, None, sibling(A, 2, b"bob 1"))
    assert bob == VersionVector().with_run(A, 2, 2)
    again, bob = write_mv(both, bob, sibling(A, 3, b"bob 2"))
    assert again.dots() == (Dot(A, 1), Dot(A, 3))
    elsewhere, _ = write_mv(None, bob, sibling(B, 1, b"bob 3"))
    assert elsewhere.cover.cloud == ((A, 2, 3),)
    met = elsewhere.merge(again)
    assert met.dots() == (Dot(A, 1), Dot(B, 1))
    assert met.cover == VersionVector.up_to([Dot(A, 3), Dot(B, 1)])


def test_a_client_that_is_alone_on_a_key_never_has_a_cloud() -> None:
    entry, context = None, None
    for counter in (1, 5, 9):
        entry, context = write_mv(entry, context, sibling(A, counter, b"%d" % counter))
        assert entry.dots() == (Dot(A, counter),)
        assert context == entry.cover == VersionVector.up_to([Dot(A, counter)])


def test_a_context_ahead_of_the_node_supersedes_what_arrives_later() -> None:
    first = put(None, None, A, 1)
    elsewhere = put(None, first.cover, B, 1)
    assert elsewhere.merge(first).dots() == (Dot(B, 1),)
    assert first.merge(elsewhere).dots() == (Dot(B, 1),)


def test_a_cover_keeps_a_dot_when_its_value_is_gone_so_a_late_copy_does_not_resurrect() -> None:
    old = put(None, None, A, 1)
    replaced = put(old, old.cover, B, 1)
    assert replaced.cover.covers(Dot(A, 1))
    assert replaced.merge(old) is replaced
    re_added = put(delete(replaced, replaced.cover, B, 2), None, C, 1)
    assert Dot(A, 1) not in re_added.merge(old).dots()


def test_node_wide_dots_with_holes_are_not_taken_for_a_compact_set() -> None:
    """A replica's dots of one key may be 3 and 9: the vector covers 9, but that says nothing of 4 to 8."""
    mine = put(None, None, A, 3)
    theirs = put(mine, None, A, 9)
    assert theirs.dots() == (Dot(A, 3), Dot(A, 9))
    assert mine.merge(theirs) == theirs
    assert theirs.merge(mine) is theirs


def test_a_delete_concurrent_with_a_write_leaves_the_write_visible() -> None:
    base = put(None, None, A, 1)
    deleted = delete(base, base.cover, A, 2)
    written = put(base, base.cover, B, 1, b"w")
    merged = deleted.merge(written)
    assert not merged.is_tombstone
    assert [s.value for s in merged.live(0)] == [Value(b"w")]


def test_a_deleted_key_is_usable_again_and_its_tombstone_takes_no_room() -> None:
    entry = put(None, None, A, 1)
    entry = delete(entry, None, A, 2)
    assert entry.is_tombstone
    entry = put(entry, None, A, 3)
    assert entry.dots() == (Dot(A, 3),)


def test_one_dot_with_two_values_still_has_one_winner_everywhere() -> None:
    """Only a node that broke its word issues this."""
    one = MvRegister(VersionVector.up_to([Dot(A, 1)]), (sibling(A, 1, b"a"),))
    two = MvRegister(VersionVector.up_to([Dot(A, 1)]), (sibling(A, 1, b"b"),))
    gone = MvRegister(VersionVector.up_to([Dot(A, 1)]), (sibling(A, 1, None),))
    assert one.merge(two) == two.merge(one) == two
    assert one.merge(gone) == gone.merge(one) == gone


# -- equal values, and writes that come twice


def test_a_write_that_comes_twice_is_one_write() -> None:
    base = put(None, None, A, 1)
    entry, first = write_mv(base, base.cover, sibling(A, 2, b"new"))
    found = find_repeated(entry, base.cover, Value(b"new"))
    assert found is not None
    assert (found[0].dot, found[1]) == (Dot(A, 2), first)


def test_a_write_that_its_client_wants_anew_is_no_repeat() -> None:
    entry = put(None, None, A, 1, b"same")
    assert find_repeated(entry, entry.cover, Value(b"same")) is None, "it replaces what it has seen"
    assert find_repeated(entry, None, Value(b"other")) is None
    assert find_repeated(entry, VersionVector.up_to([Dot(B, 4)]), Value(b"same")) is None, "it knows more"
    expiring, _ = write_mv(None, None, Sibling(Dot(A, 1), Stamp(1), Value(b"s", "", 50)))
    assert find_repeated(expiring, None, Value(b"s", "", 50)) is None, "its time begins anew"


def test_a_delete_that_comes_twice_is_one_delete() -> None:
    entry = put(None, None, A, 1)
    for context in (None, entry.cover):
        deleted = delete(entry, context, A, 2)
        found = find_repeated(deleted, context, None)
        assert found is not None
        assert found[0].dot == Dot(A, 2)


def test_equal_values_are_shown_as_one_and_replaced_as_one() -> None:
    both = put(None, None, A, 1, b"milk").merge(put(None, None, B, 1, b"milk"))
    assert len(both.siblings) == 2
    assert [s.value for s in both.live(0)] == [Value(b"milk")]
    assert put(both, VersionVector.up_to([Dot(A, 1)]), A, 2, b"eggs").dots() == (Dot(A, 2),)


@pytest.mark.parametrize(
    ("standing", "written", "stands_for"),
    [(0, 0, True), (9, 9, True), (9, 12, True), (9, 0, True), (12, 9, False), (0, 9, False)],
)
def test_a_value_stands_for_an_equal_one_that_ends_no_later(
    standing: int, written: int, stands_for: bool
) -> None:
    entry, _ = write_mv(None, None, Sibling(Dot(A, 1), Stamp(1), Value(b"s", "", standing)))
    after, _ = write_mv(entry, None, Sibling(Dot(A, 2), Stamp(2), Value(b"s", "", written)))
    assert len(after.siblings) == (1 if stands_for else 2)
    assert [s.value for s in after.live(0)] == [Value(b"s", "", written if stands_for else standing)]


def test_the_version_of_what_is_shown_changes_when_one_of_two_values_expires() -> None:
    entry, _ = write_mv(None, None, Sibling(Dot(A, 1), Stamp(1), Value(b"goes", "", 50)))
    entry = put(entry, None, A, 2)
    assert entry.version("v", 49) == "v"
    assert entry.version("v", 50) == "v-1"
    alone, _ = write_mv(None, None, Sibling(Dot(A, 1), Stamp(1), Value(b"goes", "", 50)))
    assert alone.version("v", 50) == "v", "as a release that knows no such versions told it"


def test_the_context_of_an_answer_has_a_bounded_cloud() -> None:
    """Two clients in turn that never read: each context has a run for each write of the other in between."""
    entry, contexts = None, [EMPTY, EMPTY]
    for i in range(1, 6 * CONTEXT_RUNS_MAX):
        entry, contexts[i % 2] = write_mv(entry, contexts[i % 2], sibling(A, i, b"%d" % i))
        assert len(contexts[i % 2].cloud) <= CONTEXT_RUNS_MAX
        assert len(entry.siblings) <= 2
        assert not entry.cover.cloud


# -- the oracle


@dataclass
class Client:
    """It always sends the last context that it got, with reads too."""

    context: VersionVector | None = None
    shown: frozenset[bytes] = frozenset()


@dataclass
class World:
    """Nodes that write and merge; what each write's client had been shown is the judge."""

    entries: dict[ReplicaId, MvRegister | None] = field(default_factory=lambda: dict.fromkeys((A, B, C)))
    counters: dict[ReplicaId, int] = field(default_factory=lambda: dict.fromkeys((A, B, C), 0))
    replaced: dict[bytes, frozenset[bytes]] = field(default_factory=dict)
    """Of each body written: what its client had been shown."""
    dots: dict[Dot, bytes] = field(default_factory=dict)
    owners: dict[bytes, int] = field(default_factory=dict)

    def write(self, at: ReplicaId, client: Client, number: int, body: bytes | None) -> None:
        held = self.entries[at]
        value = None if body is None else Value(body)
        found = find_repeated(held, client.context, value)
        if found is not None:
            dot, client.context = found[0].dot, found[1]
        else:
            self.counters[at] += 2  # another key has the dot in between
            dot = Dot(at, self.counters[at])
            self.entries[at], client.context = write_mv(held, client.context, Sibling(dot, Stamp(1), value))
            self.dots[dot] = body or b"deleted %d" % len(self.dots)
        name = body or self.dots[dot]
        deleted = {self.dots[s.dot] for s in (held.siblings if held else ()) if s.value is None}
        self.replaced[name] = self.replaced.get(name, frozenset()) | (client.shown | deleted) - {name}
        client.shown |= {name}
        if body is not None:
            self.owners[body] = -1 if self.owners.get(body, number) != number else number

    def read(self, at: ReplicaId, client: Client) -> None:
        entry = self.entries[at]
        if entry is not None:
            client.context = entry.cover if client.context is None else entry.cover.join(client.context)
            client.shown |= {self.dots[dot] for dot in entry.dots()}

    def check(self, entry: MvRegister) -> None:
        """Nothing that the entry has seen is gone unseen, and no client stands beside itself."""
        entry.check_invariants()
        standing = {self.dots[dot] for dot in entry.dots()}
        past, todo = set(standing), list(standing)
        while todo:
            new = self.replaced[todo.pop()] - past
            past |= new
            todo += new
        seen = {body for dot, body in self.dots.items() if entry.cover.covers(dot)}
        assert not {body for body in seen - past if not body.startswith(b"deleted")}
        live = [s.value.body for s in entry.live(0) if s.value is not None]
        owners = [self.owners[body] for body in live if self.owners[body] >= 0]
        assert len(owners) == len(set(owners))


@pytest.mark.long
@settings(LAWS, max_examples=examples(600))
@given(st.data())
def test_no_value_goes_unseen_and_no_client_makes_siblings_with_itself(data: st.DataObject) -> None:
    world, clients = World(), [Client() for _ in range(3)]
    for step in range(data.draw(st.integers(1, 14))):
        at = data.draw(st.sampled_from((A, B, C)))
        number = data.draw(st.integers(0, 2))
        match data.draw(st.sampled_from(("put", "put", "put", "repeat", "delete", "read", "merge", "merge"))):
            case "put":
                world.write(at, clients[number], number, b"%d by %d" % (step, number))
            case "repeat":  # the answer goes the way of the first one
                before = Client(clients[number].context, clients[number].shown)
                world.write(at, clients[number], number, b"%d by %d" % (step, number))
                world.write(at, before, number, b"%d by %d" % (step, number))
                clients[number] = before if data.draw(st.booleans()) else clients[number]
            case "delete" if clients[number].context is not None:
                world.write(at, clients[number], number, None)
            case "read":
                world.read(at, clients[number])
            case "merge":
                theirs, mine = world.entries[data.draw(st.sampled_from((A, B, C)))], world.entries[at]
                if theirs is not None:
                    world.entries[at] = theirs if mine is None else mine.merge(theirs)
        for entry in world.entries.values():
            if entry is not None:
                world.check(entry)
