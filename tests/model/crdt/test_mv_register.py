"""The multi-value register: known pitfalls of dotted version vectors, and a model-based test."""

from dataclasses import dataclass, field

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from kvgossip.model.causality.dot import Dot
from kvgossip.model.causality.hlc import Timestamp
from kvgossip.model.causality.version_vector import VersionVector
from kvgossip.model.crdt.mv_register import (
    CONTEXT_CLOUD_MAX,
    MvRegister,
    Sibling,
    find_duplicate_write,
    write_mv,
)
from kvgossip.model.crdt.value import Value
from kvgossip.model.ids import ReplicaId
from tests.hypothesis_inputs import examples
from tests.model.strategies import LAWS

A, B, C = ReplicaId(1), ReplicaId(2), ReplicaId(3)
EMPTY = VersionVector()


def sibling(replica: ReplicaId, counter: int, body: bytes | None = b"v") -> Sibling:
    return Sibling(Dot(replica, counter), Timestamp(counter), None if body is None else Value(body))


def put(
    current: MvRegister | None,
    context: VersionVector | None,
    replica: ReplicaId,
    counter: int,
    body: bytes | None = None,
) -> MvRegister:
    """Write ``body``, or by default a value that is unique to the dot."""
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


def test_response_context_does_not_cover_a_concurrent_sibling() -> None:
    """Alice and Bob write through one node. Bob's next write, on another node, must not remove hers."""
    alice = put(None, None, A, 1)
    both, bob = write_mv(alice, None, sibling(A, 2, b"bob 1"))
    assert bob == VersionVector().with_interval(A, 2, 2)
    again, bob = write_mv(both, bob, sibling(A, 3, b"bob 2"))
    assert again.dots() == (Dot(A, 1), Dot(A, 3))
    elsewhere, _ = write_mv(None, bob, sibling(B, 1, b"bob 3"))
    assert elsewhere.version_vector.cloud == ((A, 2, 3),)
    merged = elsewhere.merge(again)
    assert merged.dots() == (Dot(A, 1), Dot(B, 1))
    assert merged.version_vector == VersionVector.up_to([Dot(A, 3), Dot(B, 1)])


def test_a_client_that_is_alone_on_a_key_never_has_a_cloud() -> None:
    entry, context = None, None
    for counter in (1, 5, 9):
        entry, context = write_mv(entry, context, sibling(A, counter, b"%d" % counter))
        assert entry.dots() == (Dot(A, counter),)
        assert context == entry.version_vector == VersionVector.up_to([Dot(A, counter)])


def test_a_context_ahead_of_the_node_supersedes_what_arrives_later() -> None:
    first = put(None, None, A, 1)
    elsewhere = put(None, first.version_vector, B, 1)
    assert elsewhere.merge(first).dots() == (Dot(B, 1),)
    assert first.merge(elsewhere).dots() == (Dot(B, 1),)


def test_version_vector_keeps_superseded_dots_to_prevent_resurrection() -> None:
    old = put(None, None, A, 1)
    replaced = put(old, old.version_vector, B, 1)
    assert replaced.version_vector.covers(Dot(A, 1))
    assert replaced.merge(old) is replaced
    re_added = put(delete(replaced, replaced.version_vector, B, 2), None, C, 1)
    assert Dot(A, 1) not in re_added.merge(old).dots()


def test_siblings_keep_their_dots_when_counters_have_gaps() -> None:
    """A replica's dots of one key may be 3 and 9: the vector covers 9, but that says nothing of 4 to 8."""
    local = put(None, None, A, 3)
    remote = put(local, None, A, 9)
    assert remote.dots() == (Dot(A, 3), Dot(A, 9))
    assert local.merge(remote) == remote
    assert remote.merge(local) is remote


def test_a_delete_concurrent_with_a_write_leaves_the_write_visible() -> None:
    base = put(None, None, A, 1)
    deleted = delete(base, base.version_vector, A, 2)
    written = put(base, base.version_vector, B, 1, b"w")
    merged = deleted.merge(written)
    assert not merged.is_tombstone
    assert [s.value for s in merged.live(0)] == [Value(b"w")]


def test_put_after_a_delete_replaces_the_tombstone() -> None:
    entry = put(None, None, A, 1)
    entry = delete(entry, None, A, 2)
    assert entry.is_tombstone
    entry = put(entry, None, A, 3)
    assert entry.dots() == (Dot(A, 3),)


def test_one_dot_with_two_values_still_has_one_winner_everywhere() -> None:
    """Only a faulty node reuses a dot."""
    one = MvRegister(VersionVector.up_to([Dot(A, 1)]), (sibling(A, 1, b"a"),))
    two = MvRegister(VersionVector.up_to([Dot(A, 1)]), (sibling(A, 1, b"b"),))
    tombstone = MvRegister(VersionVector.up_to([Dot(A, 1)]), (sibling(A, 1, None),))
    assert one.merge(two) == two.merge(one) == two
    assert one.merge(tombstone) == tombstone.merge(one) == tombstone


# -- equal values and retried writes


def test_retried_write_is_detected_as_a_duplicate() -> None:
    base = put(None, None, A, 1)
    entry, first = write_mv(base, base.version_vector, sibling(A, 2, b"new"))
    duplicate = find_duplicate_write(entry, base.version_vector, Value(b"new"))
    assert duplicate is not None
    assert (duplicate[0].dot, duplicate[1]) == (Dot(A, 2), first)


def test_intentional_rewrite_is_not_a_duplicate() -> None:
    entry = put(None, None, A, 1, b"same")
    assert find_duplicate_write(entry, entry.version_vector, Value(b"same")) is None, (
        "it replaces what it has seen"
    )
    assert find_duplicate_write(entry, None, Value(b"other")) is None
    assert find_duplicate_write(entry, VersionVector.up_to([Dot(B, 4)]), Value(b"same")) is None, (
        "it knows more"
    )
    expiring, _ = write_mv(None, None, Sibling(Dot(A, 1), Timestamp(1), Value(b"s", "", 50)))
    assert find_duplicate_write(expiring, None, Value(b"s", "", 50)) is None, "its TTL restarts"


def test_retried_delete_is_detected_as_a_duplicate() -> None:
    entry = put(None, None, A, 1)
    for context in (None, entry.version_vector):
        deleted = delete(entry, context, A, 2)
        duplicate = find_duplicate_write(deleted, context, None)
        assert duplicate is not None
        assert duplicate[0].dot == Dot(A, 2)


def test_equal_values_are_read_and_replaced_as_one() -> None:
    both = put(None, None, A, 1, b"milk").merge(put(None, None, B, 1, b"milk"))
    assert len(both.siblings) == 2
    assert [s.value for s in both.live(0)] == [Value(b"milk")]
    assert put(both, VersionVector.up_to([Dot(A, 1)]), A, 2, b"eggs").dots() == (Dot(A, 2),)


@pytest.mark.parametrize(
    ("existing", "written", "replaces"),
    [(0, 0, True), (9, 9, True), (9, 12, True), (9, 0, True), (12, 9, False), (0, 9, False)],
)
def test_value_replaces_an_equal_one_that_expires_no_later(
    existing: int, written: int, replaces: bool
) -> None:
    entry, _ = write_mv(None, None, Sibling(Dot(A, 1), Timestamp(1), Value(b"s", "", existing)))
    after, _ = write_mv(entry, None, Sibling(Dot(A, 2), Timestamp(2), Value(b"s", "", written)))
    assert len(after.siblings) == (1 if replaces else 2)
    assert [s.value for s in after.live(0)] == [Value(b"s", "", written if replaces else existing)]


def test_version_changes_when_one_of_two_values_expires() -> None:
    entry, _ = write_mv(None, None, Sibling(Dot(A, 1), Timestamp(1), Value(b"goes", "", 50)))
    entry = put(entry, None, A, 2)
    assert entry.version("v", 49) == "v"
    assert entry.version("v", 50) == "v-1"
    alone, _ = write_mv(None, None, Sibling(Dot(A, 1), Timestamp(1), Value(b"goes", "", 50)))
    assert alone.version("v", 50) == "v", "as a release that knows no such versions told it"


def test_response_context_has_a_bounded_cloud() -> None:
    """Two clients alternate without reading, so each write adds an interval to its client's context."""
    entry, contexts = None, [EMPTY, EMPTY]
    for i in range(1, 6 * CONTEXT_CLOUD_MAX):
        entry, contexts[i % 2] = write_mv(entry, contexts[i % 2], sibling(A, i, b"%d" % i))
        assert len(contexts[i % 2].cloud) <= CONTEXT_CLOUD_MAX
        assert len(entry.siblings) <= 2
        assert not entry.version_vector.cloud


# -- the oracle


@dataclass
class Client:
    """A client that sends its latest context with every request, including reads."""

    context: VersionVector | None = None
    observed: frozenset[bytes] = frozenset()


@dataclass
class World:
    """Nodes that write and merge, and an oracle that records what each write's client had observed."""

    entries: dict[ReplicaId, MvRegister | None] = field(default_factory=lambda: dict.fromkeys((A, B, C)))
    counters: dict[ReplicaId, int] = field(default_factory=lambda: dict.fromkeys((A, B, C), 0))
    replaced: dict[bytes, frozenset[bytes]] = field(default_factory=dict)
    """For each written body, the bodies that its client had observed."""
    dots: dict[Dot, bytes] = field(default_factory=dict)
    owners: dict[bytes, int] = field(default_factory=dict)

    def write(self, replica: ReplicaId, client: Client, client_id: int, body: bytes | None) -> None:
        stored = self.entries[replica]
        value = None if body is None else Value(body)
        duplicate = find_duplicate_write(stored, client.context, value)
        if duplicate is not None:
            dot, client.context = duplicate[0].dot, duplicate[1]
        else:
            self.counters[replica] += 2  # another key has the dot in between
            dot = Dot(replica, self.counters[replica])
            self.entries[replica], client.context = write_mv(
                stored, client.context, Sibling(dot, Timestamp(1), value)
            )
            self.dots[dot] = body or b"deleted %d" % len(self.dots)
        name = body or self.dots[dot]
        deleted = {self.dots[s.dot] for s in (stored.siblings if stored else ()) if s.value is None}
        self.replaced[name] = self.replaced.get(name, frozenset()) | (client.observed | deleted) - {name}
        client.observed |= {name}
        if body is not None:
            self.owners[body] = -1 if self.owners.get(body, client_id) != client_id else client_id

    def read(self, replica: ReplicaId, client: Client) -> None:
        entry = self.entries[replica]
        if entry is not None:
            client.context = (
                entry.version_vector if client.context is None else entry.version_vector.join(client.context)
            )
            client.observed |= {self.dots[dot] for dot in entry.dots()}

    def check(self, entry: MvRegister) -> None:
        """Assert that only observed values were superseded, and that no client has two siblings."""
        entry.check_invariants()
        surviving = {self.dots[dot] for dot in entry.dots()}
        past, todo = set(surviving), list(surviving)
        while todo:
            new = self.replaced[todo.pop()] - past
            past |= new
            todo += new
        seen = {body for dot, body in self.dots.items() if entry.version_vector.covers(dot)}
        assert not {body for body in seen - past if not body.startswith(b"deleted")}
        live = [s.value.body for s in entry.live(0) if s.value is not None]
        owners = [self.owners[body] for body in live if self.owners[body] >= 0]
        assert len(owners) == len(set(owners))


@pytest.mark.slow
@settings(LAWS, max_examples=examples(600))
@given(st.data())
def test_no_unobserved_value_is_lost_and_no_client_conflicts_with_itself(data: st.DataObject) -> None:
    world, clients = World(), [Client() for _ in range(3)]
    for step in range(data.draw(st.integers(1, 14))):
        replica = data.draw(st.sampled_from((A, B, C)))
        client_id = data.draw(st.integers(0, 2))
        match data.draw(st.sampled_from(("put", "put", "put", "repeat", "delete", "read", "merge", "merge"))):
            case "put":
                world.write(replica, clients[client_id], client_id, b"%d by %d" % (step, client_id))
            case "repeat":  # a retry; the client may receive either response
                before = Client(clients[client_id].context, clients[client_id].observed)
                world.write(replica, clients[client_id], client_id, b"%d by %d" % (step, client_id))
                world.write(replica, before, client_id, b"%d by %d" % (step, client_id))
                clients[client_id] = before if data.draw(st.booleans()) else clients[client_id]
            case "delete" if clients[client_id].context is not None:
                world.write(replica, clients[client_id], client_id, None)
            case "read":
                world.read(replica, clients[client_id])
            case "merge":
                remote, local = world.entries[data.draw(st.sampled_from((A, B, C)))], world.entries[replica]
                if remote is not None:
                    world.entries[replica] = remote if local is None else local.merge(remote)
        for entry in world.entries.values():
            if entry is not None:
                world.check(entry)
