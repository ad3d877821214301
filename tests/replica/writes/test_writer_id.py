"""A dot is never reused, even if a data directory is copied, restored, cloned or repaired."""

from collections.abc import Callable
from random import Random

import pytest

from kvgossip.errors import OutcomeUnknownError
from kvgossip.model.causality.dot import START_WALL_MS_MAX, Dot, is_restart_counter
from kvgossip.model.causality.node_clock import NodeClock
from kvgossip.model.causality.version_vector import VersionVector
from kvgossip.model.ids import Generation, ReplicaId, StartNumber
from kvgossip.model.member import MemberClaim
from kvgossip.replica.interface.identity import Identity
from kvgossip.replica.writes.writer_id import META_WRITER, RANGES_MAX, DotIssuer
from kvgossip.store.memory import MemoryStore
from kvgossip.wire import messages
from tests.replica.manual_replica import WALL_MS, ManualReplica, kv, mv, roots, run, start_cluster

STORED_ID = ReplicaId(7)
RESTARTED = Identity(ReplicaId(7), Generation(2), StartNumber(1))


class StoreWithRecord(MemoryStore):
    """A store with the writer ID record of a previous run."""

    def get_meta(self, name: str) -> bytes | None:
        return STORED_ID.to_bytes(8, "big") + b"here" if name == META_WRITER else None


def make_issuer(
    identity: Identity = RESTARTED,
    *,
    counter: int = 5,
    place: str = "here",
    lost_rows: bool = False,
    ranges: int = 1,
    on_renewed: Callable[[str], None] = lambda why: None,
) -> DotIssuer:
    intervals = tuple((10 * i + 1, 10 * i + counter) for i in range(ranges))
    return DotIssuer(
        StoreWithRecord(0),
        NodeClock({STORED_ID: intervals}),
        identity,
        location=place,
        rng=Random(1),
        lost_rows=lost_rows,
        handle_renewed=on_renewed,
    )


# -- choosing the writer ID


def test_restart_uses_a_temporary_id_until_the_stored_one_is_verified() -> None:
    issuer = make_issuer()
    first = issuer.next_dot()
    assert first.writer != STORED_ID
    assert first.counter == 1
    issuer.mark_verified(WALL_MS)
    second = issuer.next_dot()
    assert second.writer == STORED_ID
    assert second.counter == WALL_MS << 20
    assert is_restart_counter(second.counter)
    issuer.record_issued(second)
    assert issuer.next_dot() == Dot(STORED_ID, second.counter + 1)


@pytest.mark.parametrize(
    "changes",
    [{"place": "elsewhere"}, {"lost_rows": True}, {"ranges": RANGES_MAX}],
    ids=["at another place", "rows were lost", "the clock is full of starts"],
)
def test_unusable_stored_id_is_replaced_permanently(changes: dict[str, object]) -> None:
    issuer = make_issuer(**changes)  # type: ignore[arg-type]
    assert issuer.is_verified
    assert issuer.persistent_id != STORED_ID
    assert issuer.next_dot() == Dot(issuer.persistent_id, 1)
    assert issuer.record()[:8] == issuer.persistent_id.to_bytes(8, "big")


def test_empty_directory_writes_under_its_replica_id() -> None:
    new = Identity(ReplicaId(9), Generation(1), StartNumber(1), is_new=True)
    assert make_issuer(new).next_dot() == Dot(ReplicaId(9), 1)


def test_wall_clock_beyond_the_counter_range_prevents_verification() -> None:
    issuer = make_issuer()
    issuer.mark_verified(START_WALL_MS_MAX)
    assert issuer.next_dot().writer != STORED_ID


def test_wall_clock_set_back_does_not_reuse_a_dot() -> None:
    issuer = make_issuer(counter=(WALL_MS << 20) + 3)
    issuer.mark_verified(WALL_MS - 1_000)
    assert issuer.next_dot() == Dot(STORED_ID, (WALL_MS << 20) + 4)


def test_foreign_dot_under_the_local_id_forces_a_new_id() -> None:
    reasons: list[str] = []
    issuer = make_issuer(on_renewed=reasons.append)
    assert not issuer.has_conflict(lambda replica: 5 if replica == STORED_ID else 0)
    assert issuer.has_conflict(lambda replica: 6 if replica == STORED_ID else 0)
    issuer.renew("somebody else writes")
    assert reasons == ["somebody else writes"]
    assert issuer.next_dot() == Dot(issuer.persistent_id, 1)
    assert issuer.persistent_id != STORED_ID


# -- the writer ID check


@pytest.mark.slow
def test_restart_reuses_its_id_once_all_members_have_confirmed() -> None:
    n1, n2, n3 = start_cluster(3, 2_000, start=1)
    before = n2.write(kv("a"), b"1").dot
    run([n1, n2, n3], 500)
    restarted = n2.crash_and_restart(start=2)
    early = restarted.write(kv("b"), b"2").dot
    assert early.writer != before.writer
    run([n1, restarted, n3], 2_000)
    late = restarted.write(kv("c"), b"3").dot
    assert late.writer == before.writer
    assert is_restart_counter(late.counter)
    run([n1, restarted, n3], 12_000)
    assert len(roots([n1, restarted, n3])) == 1
    assert n1.replica.status().clock.gap_count() == 0


def test_id_is_not_verified_while_a_member_is_silent() -> None:
    n1, n2, n3 = start_cluster(3, 2_000, start=1)
    before = n2.write(kv("a"), b"1").dot
    run([n1, n2, n3], 500)
    restarted = n2.crash_and_restart(start=2)
    run([n1, restarted], 5_000)
    assert restarted.write(kv("b"), b"2").dot.writer != before.writer
    run([n1, restarted, n3], 6_000)
    assert restarted.write(kv("c"), b"3").dot.writer == before.writer


def test_late_response_may_include_writes_made_after_verification() -> None:
    n1, n2 = start_cluster(2, 2_000, start=1)
    before = n2.write(kv("a"), b"1").dot
    run([n1, n2], 500)
    restarted = n2.crash_and_restart(start=2)
    run([n1, restarted], 2_000)
    since = restarted.write(kv("b"), b"2").dot
    run([n1, restarted], 500)
    assert since.writer == before.writer
    restarted.receive(n1, messages.WriterAnswer(StartNumber(2), since.writer, since.counter, 0))
    assert restarted.write(kv("c"), b"3").dot.writer == before.writer
    restarted.receive(n1, messages.WriterAnswer(StartNumber(2), since.writer, since.counter + 9, 0))
    assert restarted.write(kv("d"), b"4").dot.writer != before.writer, "another node uses the ID"


def test_single_node_reuses_its_id_at_once_unless_it_has_unreached_seeds() -> None:
    lone, lost = ManualReplica("n1"), ManualReplica("n2", seeds=["n1"])
    for node, reuses_id in ((lone, True), (lost, False)):
        before = node.write(kv("a"), b"1").dot
        restarted = ManualReplica(node.address[:2], store=node.store.reopen(), start=2, seeds=["n1"])
        restarted.advance(1_000)
        assert (restarted.write(kv("a"), b"2").dot.writer == before.writer) is reuses_id


# -- restored and cloned directories


def backup_of(node: ManualReplica) -> MemoryStore:
    return node.store.copy()


def restored(node: ManualReplica, backup: MemoryStore, *, start: int) -> ManualReplica:
    """Restart a node under the same name and address, on an earlier copy of its directory."""
    return ManualReplica(node.address[:2], store=backup, seeds=["n1"], start=start, wall_ms=WALL_MS + node.ms)


def test_restored_node_loses_neither_original_nor_new_writes() -> None:
    n1, n2 = start_cluster(2, 50, start=1)
    n2.write(kv("before"), b"1")
    backup = backup_of(n2)
    for i in range(5):
        n2.write(mv(f"m{i}"), b"original %d" % i)
        n2.write(kv(f"k{i}"), b"original %d" % i)
    run([n1, n2], 500)
    restarted = restored(n2, backup, start=2)
    for i in range(5):  # partitioned, and restarted before it reaches any peer
        restarted.write(mv(f"m{i}"), b"restored %d" % i)
        restarted.write(kv(f"other{i}"), b"restored %d" % i)
        restarted = restarted.crash_and_restart(start=3 + i)
    run([n1, restarted], 15_000)
    assert len(roots([n1, restarted])) == 1
    for i in range(5):
        assert sorted(n1.bodies(mv(f"m{i}"))) == [b"original %d" % i, b"restored %d" % i]
        assert n1.bodies(kv(f"k{i}")) == [b"original %d" % i]
        assert n1.bodies(kv(f"other{i}")) == [b"restored %d" % i]
    assert n1.bodies(kv("before")) == [b"1"]
    assert n1.replica.status().clock == restarted.replica.status().clock


def test_the_context_of_a_restored_node_covers_nothing_that_it_has_not_seen() -> None:
    n1, n2 = start_cluster(2, 50, start=1)
    backup = backup_of(n2)
    n2.write(mv("m"), b"alice")
    run([n1, n2], 500)
    restarted = restored(n2, backup, start=2)
    bob = restarted.write(mv("m"), b"bob 1")
    run([n1, restarted], 12_000)
    n1.write(mv("m"), b"bob 2", context=bob.context)
    run([n1, restarted], 12_000)
    assert n1.bodies(mv("m")) == restarted.bodies(mv("m"))
    assert sorted(n1.bodies(mv("m"))) == [b"alice", b"bob 2"]


def test_cloned_directory_becomes_a_second_member_without_data_loss() -> None:
    n1, n2 = start_cluster(2, 50, start=1)
    n2.write(mv("m"), b"base")
    run([n1, n2], 500)
    clone = ManualReplica("n3", store=n2.store.copy(), seeds=["n1"], start=7, wall_ms=WALL_MS + n1.ms)
    n2.write(mv("m"), b"of two")
    clone.write(mv("m"), b"of twin")
    assert n2.replica.group_commit.writer.id != clone.replica.group_commit.writer.id
    run([n1, n2, clone], 20_000)
    assert "peer-was-copy" in n1.event_names()
    assert len({node.replica.status().replica for node in (n1, n2, clone)}) == 3
    assert len(roots([n1, n2, clone])) == 1
    assert sorted(n1.bodies(mv("m"))) == [b"base", b"of twin", b"of two"]


def test_two_read_only_clones_do_not_exchange_hellos_forever() -> None:
    n1 = ManualReplica("n1")
    n1.write(kv("a"), b"1")
    clones = [n1, ManualReplica("n2", store=n1.store.copy(), seeds=["n1"], start=7)]
    for node in clones:
        node.put(kv("b"), b"2")
        node.fail_commit(OutcomeUnknownError("EIO"))
    assert run(clones, 1_000) < 5_000


def test_restart_is_not_mistaken_for_a_clone() -> None:
    n1, n2 = start_cluster(2, 50, start=1)
    n2.write(kv("a"), b"1")
    run([n1, n2], 500)
    old_id = n2.replica.status().replica
    restarted = n2.crash_and_restart(start=2)
    run([n1, restarted], 3_000)
    assert restarted.replica.status().replica == old_id
    for node, name in ((restarted, "copy-found"), (restarted, "writer-renewed"), (n1, "peer-was-copy")):
        assert not any(event.name == name for event in node.events)


def test_context_from_before_a_restore_covers_no_new_write() -> None:
    n2 = ManualReplica("n2")
    backup = backup_of(n2)
    lost = n2.write(mv("a"), b"lost")
    restarted = restored(n2, backup, start=2)
    restarted.write(mv("a"), b"of another client")
    result = restarted.write(mv("a"), b"new", context=lost.context)
    assert result.dot.writer != lost.dot.writer
    assert restarted.bodies(mv("a")) == [b"of another client", b"new"]


def test_entry_covering_unissued_local_dots_is_merged_and_forces_a_new_id() -> None:
    """A client read from a clone of this directory, and then wrote to another node."""
    n1, n2 = ManualReplica("n1"), ManualReplica("n2")
    n1.meet(n2)
    before = n2.replica.group_commit.writer.id
    n1.write(mv("m"), b"of one", context=VersionVector.up_to([Dot(before, 9)]))
    data = n1.store.get(mv("m"))
    assert data is not None
    n2.receive(n1, messages.RumorPush(1, (messages.InlineEntry(mv("m"), data),), ()))
    n2.commit()
    assert n2.bodies(mv("m")) == [b"of one"]
    assert n2.replica.group_commit.writer.id != before
    assert "writer-renewed" in n2.event_names()


@pytest.mark.slow
def test_a_node_on_an_emptied_directory_does_not_talk_to_itself() -> None:
    """Its predecessor is a member at the same address. A Hello to it would look like a clone's."""
    n1, n2, n3 = start_cluster(3, start=1)
    n2.write(kv("a"), b"1")
    run([n1, n2, n3], 3_000)
    wiped = ManualReplica("n2", seeds=["n3"], start=9, wall_ms=WALL_MS + n1.ms)
    id_at_start = wiped.replica.status().replica
    wiped.commit()
    wiped.meet(n3)
    old_self = n2.replica.local_member.record()
    record = messages.MemberRecord(old_self, MemberClaim(old_self.generation))
    wiped.receive(n3, messages.MemberAck2((record,), ()))
    assert all(send.to != wiped.address for send in wiped.sends)
    run([n1, wiped, n3], 15_000)
    assert wiped.bodies(kv("a")) == [b"1"]
    assert wiped.replica.status().replica == id_at_start
