"""``ReadsReflectCopies`` exempts only what the guarantee does, and ordinary seeds give it reads to judge."""

from contextlib import nullcontext

import pytest

from kvgossip.model.crdt.value import Value
from kvgossip.model.encoding.entries import encode_entry
from kvgossip.model.ids import ReplicaId
from kvgossip.replica.interface.results import Written
from kvgossip.replica.interface.status import ReadQuorumReport
from tests.sim.scripted_history import KV, clock, dot, kv
from tests.simulation.case import Case
from tests.simulation.checkers.node_clock import NodeClockIsHonest
from tests.simulation.checkers.quorum_reads import ReadsReflectCopies
from tests.simulation.run import Simulation
from tests.simulation.world.checker import Violation
from tests.simulation.world.history import ClientWrite, History
from tests.simulation.world.oracle.disk_oracle import DiskOracle
from tests.simulation.world.quorum_reads import MajorityWrite, QuorumRead, StoredState

ENTRY = kv(dot(1, 1), 5, b"v")


def ids(*numbers: int) -> frozenset[ReplicaId]:
    return frozenset(map(ReplicaId, numbers))


def make_checker() -> ReadsReflectCopies:
    history = History(lambda: 10)
    operation = ClientWrite("n1", KV, Value(b"v"), None, None, 0)
    history.invoke(operation)
    history.acknowledge(operation, Written(ENTRY.dot, ENTRY.timestamp, "", created=True, context=None), 0)
    return ReadsReflectCopies(history, DiskOracle())


def empty_read(*, counted, members=(1, 2, 3), holders=(1, 2)) -> QuorumRead:
    """A majority read at n3 that finds nothing, after n1 and n2 of three nodes have acknowledged a write."""
    states = {f"n{n}": StoredState(ReplicaId(n), {}, clock(), True) for n in range(1, 6)}
    for n in holders:
        states[f"n{n}"] = StoredState(ReplicaId(n), {KV: encode_entry(ENTRY)}, clock(ENTRY.dot), True)
    write = MajorityWrite(KV, ENTRY.dot, 0, ids(1, 2), frozenset([ids(1, 2, 3)]))
    report = ReadQuorumReport(is_goal_reached=True, synced=tuple(ids(*counted)))
    return QuorumRead("n3", report, 20, states, states, frozenset([ids(*members)]), (write,))


def test_read_must_reflect_a_member_that_it_counted() -> None:
    with pytest.raises(Violation, match="counts n2"):
        make_checker().on_quorum_read(empty_read(counted=(2, 3))._replace(acked=None))


@pytest.mark.parametrize(("expires_ms", "is_expired"), [(10, True), (11, False), (0, False)])
def test_only_an_expired_value_reflects_its_own_tombstone(expires_ms, is_expired) -> None:
    read = empty_read(counted=(2, 3))._replace(acked=None)
    read.before["n2"].rows[KV] = encode_entry(ENTRY.without_value())
    read.after["n3"].rows[KV] = encode_entry(ENTRY._replace(value=Value(b"v", "", expires_ms)))
    with nullcontext() if is_expired else pytest.raises(Violation, match="counts n2"):
        make_checker().on_quorum_read(read)


def test_majorities_of_the_same_members_must_overlap() -> None:
    with pytest.raises(Violation, match="a majority had acknowledged"):
        make_checker().on_quorum_read(empty_read(counted=(3,)))


def test_joins_exempt_a_write_only_until_it_has_spread() -> None:
    checker, members = make_checker(), (1, 2, 3, 4, 5)
    checker.on_quorum_read(empty_read(counted=(3, 4, 5), members=members))
    assert checker.counts.writes_exempt == 1
    with pytest.raises(Violation, match="a majority had acknowledged"):
        checker.on_quorum_read(empty_read(counted=(3, 4), members=members, holders=(1, 2, 5)))


@pytest.mark.parametrize(("replaced", "is_exempt"), [("n2", True), ("n1", False)])
def test_replaced_disk_exempts_a_write_only_if_the_overlap_depended_on_it(replaced, is_exempt) -> None:
    checker, read = make_checker(), empty_read(counted=(2, 3), holders=(1,))
    checker.on_disk_replaced(replaced)
    if is_exempt:
        checker.on_quorum_read(read)
    else:
        with pytest.raises(Violation, match="a majority had acknowledged"):
            checker.on_quorum_read(read)


def test_node_that_vouches_must_cover_its_rows() -> None:
    checker, read = NodeClockIsHonest(History(), DiskOracle()), empty_read(counted=())
    uncovered = read.before["n1"]._replace(clock=clock())
    checker.on_quorum_read(read._replace(before={"n1": uncovered._replace(is_vouched=False)}))
    with pytest.raises(Violation, match="vouches"):
        checker.on_quorum_read(read._replace(before={"n1": uncovered}))


@pytest.mark.slow
@pytest.mark.parametrize("seed", [pytest.param(3001, marks=pytest.mark.nightly), 3002])
def test_ordinary_seed_has_reads_that_are_judged(seed: int) -> None:
    simulation = Simulation(Case(seed))
    assert simulation.run().violation is None
    (counts,) = (c.counts for c in simulation.cluster.checkers if isinstance(c, ReadsReflectCopies))
    assert counts.successes > counts.reads / 2
    assert counts.members_judged >= 20 > counts.members_exempt
    assert counts.majority_reads >= 15
    assert counts.writes_judged >= 100 > counts.writes_exempt
