"""The member table: state transitions, refutation, and the table fingerprint."""

from dataclasses import replace

import pytest
from hypothesis import given
from hypothesis import strategies as st

from kvgossip.config import Tuning
from kvgossip.model.ids import Generation, ReplicaId
from kvgossip.model.member import INCARNATION_MAX, Load, MemberRow, MemberState
from kvgossip.replica.membership.swim.member_table import MemberTable
from kvgossip.wire import messages
from tests.model.strategies import LAWS
from tests.replica.membership.swim.tables import (
    ALIVE,
    DOWN,
    FORGOTTEN,
    LEFT,
    SUSPECT,
    SwimNode,
    claim,
    member,
    member_claim,
    record,
    rows,
)

R2 = ReplicaId(2)


class TableDriver:
    """A ``MemberTable`` and the updates that it has disseminated."""

    def __init__(self, *known: MemberRow, local_id: int = 1) -> None:
        self.disseminated: list[messages.MemberRecord | messages.Claim] = []
        self.table = MemberTable(
            member(local_id), known, tuning=Tuning(), disseminate=self.disseminated.append
        )

    def merge(self, *updates: messages.MemberRecord | messages.Claim, now_ms: int = 0) -> TableDriver:
        for item in updates:
            if isinstance(item, messages.MemberRecord):
                self.table.merge_record(item, now_ms)
            else:
                self.table.merge_claim(item, now_ms)
            self.table.check_invariants()
        return self

    def changes(self) -> list[str]:
        return [change.kind for change in self.table.take_changes()]

    def state_of(self, number: int = 2) -> MemberState:
        return self.table.peers[ReplicaId(number)].claim.state


def with_peer(state: MemberState, incarnation: int = 5) -> TableDriver:
    """A table that knows member 2, of generation 3, in this state."""
    driver = TableDriver().merge(record(member(2, generation=3), ALIVE, incarnation=incarnation))
    match state:
        case MemberState.SUSPECT:
            driver.table.suspect(R2, 0)
        case MemberState.DOWN | MemberState.FORGOTTEN:
            driver.table.declare(R2, state)
        case MemberState.LEFT:
            driver.merge(claim(2, LEFT, incarnation=incarnation, generation=3))
    driver.disseminated.clear()
    driver.changes()
    assert driver.state_of() is state
    return driver


# -- transitions ---------------------------------------------------------------------------------------------

TRANSITIONS: list[tuple[MemberState, messages.Claim, MemberState, list[str]]] = [
    (ALIVE, claim(2, SUSPECT, incarnation=5, generation=3, by=9), SUSPECT, ["suspect"]),
    (ALIVE, claim(2, SUSPECT, incarnation=6, generation=3, by=9), SUSPECT, ["suspect"]),
    (ALIVE, claim(2, SUSPECT, incarnation=4, generation=3, by=9), ALIVE, []),
    (ALIVE, claim(2, DOWN, incarnation=5, generation=3), SUSPECT, ["suspect"]),
    (ALIVE, claim(2, DOWN, incarnation=4, generation=3), ALIVE, []),
    (ALIVE, claim(2, LEFT, incarnation=5, generation=3), LEFT, ["left"]),
    (ALIVE, claim(2, LEFT, incarnation=4, generation=3), ALIVE, []),
    (ALIVE, claim(2, ALIVE, incarnation=6, generation=3), ALIVE, []),
    (ALIVE, claim(2, SUSPECT, incarnation=9, generation=2, by=9), ALIVE, []),
    (ALIVE, claim(2, DOWN, incarnation=0, generation=4), ALIVE, []),
    (SUSPECT, claim(2, ALIVE, incarnation=6, generation=3), ALIVE, ["alive"]),
    (SUSPECT, claim(2, ALIVE, incarnation=5, generation=3), SUSPECT, []),
    (SUSPECT, claim(2, DOWN, incarnation=5, generation=3), SUSPECT, []),
    (SUSPECT, claim(2, LEFT, incarnation=5, generation=3), LEFT, ["left"]),
    (SUSPECT, claim(2, SUSPECT, incarnation=6, generation=3, by=9), SUSPECT, ["suspect"]),
    (DOWN, claim(2, ALIVE, incarnation=6, generation=3), ALIVE, ["alive"]),
    (DOWN, claim(2, ALIVE, incarnation=5, generation=3), DOWN, []),
    (DOWN, claim(2, SUSPECT, incarnation=5, generation=3, by=9), DOWN, []),
    (DOWN, claim(2, FORGOTTEN, incarnation=5, generation=3), FORGOTTEN, ["forgotten"]),
    (LEFT, claim(2, DOWN, incarnation=5, generation=3), LEFT, []),
    (LEFT, claim(2, ALIVE, incarnation=5, generation=3), LEFT, []),
    (LEFT, claim(2, ALIVE, incarnation=6, generation=3), ALIVE, ["alive"]),
    (FORGOTTEN, claim(2, DOWN, incarnation=5, generation=3), FORGOTTEN, []),
    (FORGOTTEN, claim(2, ALIVE, incarnation=6, generation=3), ALIVE, ["alive"]),
]


@pytest.mark.parametrize(("before", "update", "after", "kinds"), TRANSITIONS, ids=str)
def test_each_transition(
    before: MemberState, update: messages.Claim, after: MemberState, kinds: list[str]
) -> None:
    """The member starts with generation 3 and incarnation 5."""
    driver = with_peer(before).merge(update)
    assert driver.state_of() is after
    assert driver.changes() == kinds
    if update.claim.generation != 3:
        assert driver.disseminated == [], "of another start than the one known here"
    driver.disseminated.clear()
    assert driver.merge(update).disseminated == [], "twice is no news"


@pytest.mark.parametrize("state", list(MemberState))
def test_restarted_member_is_alive_regardless_of_its_previous_state(state: MemberState) -> None:
    driver = with_peer(state, incarnation=900)
    restarted = member(2, generation=4, at="elsewhere:1")
    driver.merge(record(restarted))
    assert driver.table.peers[R2].claim == member_claim(ALIVE, generation=4)
    assert driver.changes() == ["restarted", "alive"]
    assert driver.disseminated == [record(restarted)]


def test_claim_about_an_unknown_member_is_ignored() -> None:
    driver = TableDriver().merge(claim(2, SUSPECT, incarnation=9, by=7), claim(3, DOWN))
    assert driver.table.peers == {}
    assert driver.disseminated == []


def test_unknown_suspect_joins_before_it_is_suspected() -> None:
    driver = TableDriver().merge(record(member(2), SUSPECT))
    assert driver.changes() == ["joined", "alive", "suspect"]


def test_unknown_forgotten_member_is_not_added() -> None:
    driver = TableDriver().merge(record(member(2), FORGOTTEN))
    assert driver.table.peers == {}
    assert driver.changes() == []


def test_suspicion_loaded_from_disk_is_cleared() -> None:
    driver = TableDriver(
        MemberRow(member(2), member_claim(SUSPECT), 0), MemberRow(member(3), member_claim(DOWN), 0)
    )
    driver.table.check_invariants()
    assert driver.state_of(2) is ALIVE
    assert driver.state_of(3) is DOWN


def test_confirmation_is_disseminated_only_while_it_shortens_the_timeout() -> None:
    driver = TableDriver(*rows(member(i) for i in range(2, 102)))
    driver.merge(*(claim(2, SUSPECT, by=by) for by in range(10, 30)))
    assert len(driver.disseminated) == 1 + Tuning().probe_helpers


def test_down_claim_shortens_the_local_suspicion_timeout() -> None:
    driver = TableDriver(*rows(member(i) for i in range(2, 102)))
    driver.table.suspect(R2, 0)
    before_ms = driver.table.suspects[R2].deadline_ms
    driver.merge(claim(2, DOWN))
    assert driver.state_of() is SUSPECT
    assert driver.table.suspects[R2].deadline_ms < before_ms


# -- this node -----------------------------------------------------------------------------------------------


@pytest.mark.parametrize("state", [SUSPECT, DOWN, LEFT, FORGOTTEN])
def test_claim_about_the_local_node_is_refuted(state: MemberState) -> None:
    driver = TableDriver().merge(claim(1, state, incarnation=7))
    assert driver.table.claim == member_claim(ALIVE, incarnation=8)
    assert driver.disseminated == [claim(1, ALIVE, incarnation=8)]
    driver.disseminated.clear()
    assert driver.merge(claim(1, state, incarnation=7)).disseminated == [], "it is already"


def test_outdated_claim_about_the_local_node_is_not_refuted() -> None:
    driver = TableDriver().merge(claim(1, SUSPECT, incarnation=7))
    driver.disseminated.clear()
    driver.merge(claim(1, ALIVE), claim(1, DOWN, incarnation=7), claim(1, DOWN, generation=1, incarnation=0))
    assert driver.disseminated == []
    assert driver.table.refuted_count == 1


def test_forged_maximum_incarnation_is_reported_as_a_clone() -> None:
    driver = TableDriver().merge(claim(1, SUSPECT, incarnation=INCARNATION_MAX))
    assert driver.table.clone_detected
    assert driver.table.claim == member_claim(ALIVE)


@pytest.mark.parametrize("version", [1, 2, 900])
def test_forged_local_record_is_superseded_by_a_higher_version(version: int) -> None:
    forged = replace(member(1, version=version), name="zz-forged")
    driver = TableDriver().merge(record(forged))
    assert driver.table.local_member.name == "n1"
    assert driver.table.local_member.version > version
    assert driver.disseminated == [record(driver.table.local_member)]
    other = TableDriver(local_id=2).merge(record(forged), record(driver.table.local_member))
    assert other.table.find(ReplicaId(1)) == driver.table.local_member


def test_only_a_later_generation_of_the_local_replica_indicates_a_clone() -> None:
    driver = TableDriver().merge(record(member(1, generation=1)), claim(1, DOWN, generation=1))
    assert not driver.table.clone_detected
    driver = TableDriver().merge(claim(1, ALIVE, generation=2))
    assert driver.table.clone_detected


def test_leaving_node_announces_it_and_refutes_with_the_left_state() -> None:
    driver = TableDriver()
    assert driver.table.leave() == claim(1, LEFT)
    assert driver.merge(claim(1, FORGOTTEN)).table.claim == member_claim(LEFT, incarnation=1)
    assert driver.disseminated == [claim(1, LEFT), claim(1, LEFT, incarnation=1)]


def test_local_record_changes_are_disseminated_except_for_load() -> None:
    driver = TableDriver()
    driver.table.set_local_member(replace(driver.table.local_member, health_problems=("disk-full",)))
    assert driver.disseminated == [record(driver.table.local_member)]
    assert driver.table.local_member.version == 2
    driver.disseminated.clear()
    driver.table.set_local_load(replace(driver.table.local_member, load=Load(keys=5)))
    assert driver.disseminated == []
    assert driver.table.local_member.version == 3
    driver.table.check_invariants()


def test_new_replica_id_resets_the_local_claim() -> None:
    driver = TableDriver().merge(claim(1, SUSPECT, incarnation=7))
    driver.table.leave()
    driver.table.set_local_member(member(9, generation=4))
    assert driver.table.claim == member_claim(ALIVE, generation=4)
    driver.table.check_invariants()


# -- records of others ---------------------------------------------------------------------------------------


def test_load_changes_are_merged_silently_but_health_problems_are_disseminated() -> None:
    driver = TableDriver().merge(record(member(2)))
    driver.disseminated.clear()
    driver.changes()
    driver.merge(record(replace(member(2, version=2), load=Load(keys=5))))
    assert (driver.disseminated, driver.changes()) == ([], [])
    found = driver.table.find(R2)
    assert found is not None
    assert found.load.keys == 5
    unhealthy = replace(member(2, version=3), health_problems=("disk-full",))
    driver.merge(record(unhealthy))
    assert driver.disseminated == [record(unhealthy)]
    assert driver.changes() == ["changed"]


def test_address_change_of_a_live_member_is_reported_as_alive() -> None:
    driver = TableDriver().merge(record(member(2)))
    driver.changes()
    driver.merge(record(member(2, version=2, at="elsewhere:1")))
    assert driver.changes() == ["changed", "alive"]


# -- agreement -----------------------------------------------------------------------------------------------

any_update = st.one_of(
    st.builds(
        lambda number, generation, version, state, incarnation: record(
            member(number, generation=generation, version=version), state, incarnation=incarnation
        ),
        st.integers(2, 4),
        st.integers(1, 2),
        st.integers(1, 2),
        st.sampled_from([ALIVE, SUSPECT, LEFT]),
        st.integers(0, 2),
    ),
    st.builds(
        lambda number, state, incarnation, generation: claim(
            number, state, incarnation=incarnation, generation=generation, by=9
        ),
        st.integers(1, 4),
        st.sampled_from(MemberState),
        st.integers(0, 2),
        st.integers(1, 2),
    ),
)


def rows_of(driver: TableDriver) -> set[tuple[object, ...]]:
    peers = [(p.member, p.claim) for p in driver.table.known()]
    own = (driver.table.local_member, driver.table.claim)
    return {(x.replica, x.version, row_claim) for x, row_claim in (*peers, own)}


@pytest.mark.slow
@LAWS
@given(st.lists(any_update, max_size=8), st.lists(any_update, max_size=8))
def test_fingerprints_are_equal_exactly_where_tables_agree(
    first_updates: list[messages.MemberRecord | messages.Claim],
    second_updates: list[messages.MemberRecord | messages.Claim],
) -> None:
    left, right = TableDriver().merge(*first_updates), TableDriver().merge(*second_updates)
    assert (left.table.fingerprint == right.table.fingerprint) == (rows_of(left) == rows_of(right))


@pytest.mark.slow
@LAWS
@given(st.lists(any_update, max_size=8), st.randoms(use_true_random=False))
def test_merging_updates_is_commutative_and_idempotent(
    items: list[messages.MemberRecord | messages.Claim], random: object
) -> None:
    """Excludes *down*, which each node decides for itself, and claims about unknown members."""
    items = [
        item for item in items if isinstance(item, messages.MemberRecord) or item.claim.state is not DOWN
    ]
    first = [record(member(number, generation=2, version=2)) for number in range(2, 5)]
    shuffled = [*items, *items]
    random.shuffle(shuffled)  # type: ignore[attr-defined]
    left, right = TableDriver().merge(*first, *items), TableDriver().merge(*first, *shuffled)
    for number in range(2, 5):
        assert left.table.find(ReplicaId(number)) == right.table.find(ReplicaId(number))
        assert left.table.peers[ReplicaId(number)].claim == right.table.peers[ReplicaId(number)].claim


def test_a_member_that_is_forgotten_does_not_count_in_the_fingerprint() -> None:
    """Nodes that have dropped it agree with nodes that still remember that it is forgotten."""
    without, driver = TableDriver(), TableDriver().merge(record(member(2)))
    assert driver.table.fingerprint != without.table.fingerprint
    driver.table.declare(R2, FORGOTTEN)
    assert driver.table.fingerprint == without.table.fingerprint
    driver.table.drop(R2)
    driver.table.check_invariants()
    assert driver.table.record_of(R2) is None


def test_generation_alone_changes_the_fingerprint() -> None:
    left, right = (TableDriver().merge(record(member(2, generation=Generation(g)))) for g in (1, 2))
    assert left.table.fingerprint != right.table.fingerprint


def test_a_member_that_left_makes_room_in_a_full_table(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("kvgossip.replica.membership.swim.member_table.MEMBERS_MAX", 2)
    node = SwimNode(1, member(2), member(3))
    node.table.merge_claim(claim(3, LEFT), 0)
    for number in (4, 5):
        node.table.merge_record(record(member(number)), 0)
    assert node.known_ids() == {2, 4}
    node.table.check_invariants()


def test_the_live_peers_follow_changes_and_keep_the_order_of_the_table() -> None:
    driver = TableDriver().merge(record(member(2)), record(member(3)))
    table = driver.table
    assert list(table.live_replicas()) == [2, 3]
    table.declare(R2, DOWN)
    assert list(table.live_replicas()) == [3]
    driver.merge(claim(2, ALIVE, incarnation=1))
    assert [peer.member.replica for peer in table.live()] == [2, 3]
    table.set_local_member(replace(table.local_member, peer=member(3).peer))
    assert list(table.live_replicas()) == [2]
    table.clear()
    assert not table.live_replicas()
