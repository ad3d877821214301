"""Which version of a key is spread, and who needs the dots of the writes that it has superseded."""

import pytest

from kvgossip.model.causality.dot import Dot
from kvgossip.model.causality.hlc import Timestamp
from kvgossip.model.causality.version_vector import VersionVector
from kvgossip.model.ids import ReplicaId
from kvgossip.model.version_lineage import VersionLineage
from tests.replica.gossip.driver import WAS_NEW, A, B, GossipDriver, with_tuning
from tests.replica.manual_replica import kv

KEY = kv("x")
LOSER = Dot(ReplicaId(2), 1)


def version(counter: int, *superseded: Dot) -> VersionLineage:
    dots = (Dot(ReplicaId(1), counter),)
    return VersionLineage(dots, Timestamp(counter), VersionVector.up_to(dots), superseded)


def targets(driver: GossipDriver, now_ms: int) -> list:
    pushes = driver.timer(now_ms)
    driver.ack_all(pushes, WAS_NEW, now_ms)
    return sorted(to for to, _ in pushes)


def test_a_new_version_replaces_a_hot_one_even_if_its_lineage_is_unknown() -> None:
    driver = GossipDriver(A, B)
    driver.monger.make_hot(KEY, 2, A, 0, version(2))
    assert targets(driver, 0) == [B]
    driver.make_hot("x", version=3, source=A, now_ms=10)
    assert targets(driver, 10) == [B]


def test_a_local_write_counts_as_unreplicated_until_a_peer_has_it() -> None:
    driver = GossipDriver(A, B)
    driver.make_hot("own")
    driver.make_hot("heard", source=A)
    assert driver.monger.unreplicated_count == 1
    targets(driver, 0)
    assert driver.monger.unreplicated_count == 0


def test_a_rumor_from_a_node_that_is_not_live_yet_is_forwarded_to_the_only_peer() -> None:
    driver = GossipDriver(A)
    driver.make_hot("x", source=B)
    assert targets(driver, 0) == [A]


@pytest.mark.parametrize("has_shown_it", [False, True], ids=["source", "duplicate"])
@pytest.mark.parametrize(
    ("rumor_ring", "superseded", "expected"),
    [(True, (LOSER,), [A, B]), (True, (), [B]), (False, (LOSER,), [B])],
    ids=["ring", "ring without such dots", "no ring"],
)
def test_a_peer_that_has_the_winner_gets_it_again_only_if_it_has_no_other_way_to_learn_the_losers_dot(
    rumor_ring: bool, superseded: tuple, expected: list, has_shown_it: bool
) -> None:
    driver = GossipDriver(A, B, tuning=with_tuning(rumor_ring=rumor_ring))
    driver.monger.make_hot(KEY, 1, None if has_shown_it else A, 0, version(1, *superseded))
    if has_shown_it:
        driver.monger.record_known_by(KEY, 1, A)
    assert targets(driver, 0) == expected
