"""Which syncs end a copy when no complete copy is left. Two peers are copying too."""

from unittest.mock import Mock

from kvgossip.model.ids import Address, ReplicaId
from kvgossip.model.member import DATA_INCOMPLETE
from kvgossip.replica.bootstrap.bootstrap_peers import DISCOVERY_MS, BootstrapPeers
from kvgossip.replica.bootstrap.copy_progress import CopyProgress
from kvgossip.replica.membership.local_cluster import Introducer
from kvgossip.replica.repair.scheduler import ExchangeScheduler

B, C = Address("b:1"), Address("c:1")
REPLICAS = {B: ReplicaId(2), C: ReplicaId(3)}


class Copy:
    def __init__(self, silent_seeds: tuple[str, ...] = ()) -> None:
        members = {
            replica: Mock(
                is_live=True, member=Mock(peer=peer, replica=replica, health_problems=(DATA_INCOMPLETE,))
            )
            for peer, replica in REPLICAS.items()
        }
        self.peers = Mock(
            BootstrapPeers,
            hellos={},
            replica_at=REPLICAS.get,
            member_addresses=REPLICAS.keys,
            other_members=members.values,
        )
        self.peers.has_non_member_with_data.return_value = False
        self.peers.has_outdated_seed.return_value = False
        self.scheduler = Mock(ExchangeScheduler)
        self.progress = CopyProgress(
            Mock(),
            Mock(),
            table=Mock(peers=members, live=members.values),
            discovery=Mock(seeds=Mock(silent=lambda _: silent_seeds)),
            peers=self.peers,
            scheduler=self.scheduler,
            is_resumed=False,
            now_ms=0,
        )

    def ends_after_sync(self, peer: Address) -> bool:
        return self.progress.record_sync(
            peer, peer_was_complete=False, at_ms=DISCOVERY_MS, now_ms=DISCOVERY_MS
        )


def test_sync_with_the_remaining_peer_is_requested_and_ends_the_copy() -> None:
    copy = Copy()
    assert not copy.ends_after_sync(B)
    copy.scheduler.request_at.assert_called_once_with(C, DISCOVERY_MS)
    assert copy.ends_after_sync(C)


def test_sync_from_before_a_possible_source_appeared_does_not_count() -> None:
    copy = Copy()
    assert not copy.ends_after_sync(B)
    for has_data in (True, False):
        copy.peers.has_non_member_with_data.return_value = has_data
        assert not copy.ends_after_sync(C)
    assert copy.ends_after_sync(B)


def test_sync_of_an_earlier_copy_does_not_count() -> None:
    copy = Copy()
    assert not copy.ends_after_sync(B)
    copy.progress.begin(None, 0, keeps_serving=False)
    assert not copy.ends_after_sync(C)
    assert copy.ends_after_sync(B)


def test_silent_seed_delays_only_a_copy_without_an_introducer() -> None:
    copy = Copy(silent_seeds=("seed:1",))
    assert [copy.ends_after_sync(peer) for peer in (B, C)] == [False, False]
    copy.progress.begin(Introducer(B, REPLICAS[B]), 0, keeps_serving=False)
    assert [copy.ends_after_sync(peer) for peer in (B, C)] == [False, True]
