"""The replication log respects its size limit, and a leaving node flushes its deferred rumors."""

from kvgossip.config import FEATURES, Tuning
from kvgossip.model.ids import Address, Key, ReplicaId, StartNumber
from kvgossip.protocol.gossip.pushes import BACKLOG_BYTES_MAX
from kvgossip.protocol.outbox import Outbox
from kvgossip.protocol.replication_log.deferred_rumors import DeferredRumors
from kvgossip.protocol.replication_log.log import ReplicationLog
from kvgossip.protocol.replication_log.log_sender import LogPeer
from kvgossip.wire.messages import DeliveryConfirmation, InlineEntry

PEER = Address("n2:1")


def test_oversized_log_leaves_its_peer_to_anti_entropy() -> None:
    log = ReplicationLog(Tuning(), Outbox(), StartNumber(1))
    log.set_peers([LogPeer(PEER, ReplicaId(2), FEATURES)], down=(), members=7, now_ms=0, is_confirming=False)
    entry = InlineEntry(Key(b"\1k"), bytes(4_094))
    log.add([entry] * (BACKLOG_BYTES_MAX // 4_096), {}, 0)
    assert log.take_peers_to_sync() == []
    log.add([entry], {}, 0)
    assert (log.take_peers_to_sync(), log.hot_count) == ([PEER], 0)
    log.check_invariants()


def test_leaving_node_forwards_its_deferred_rumors() -> None:
    forwarded = []
    deferred = DeferredRumors(Tuning(), lambda sender, updates, now_ms: forwarded.append((sender, updates)))
    deferred.defer(PEER, ["news"], DeliveryConfirmation(7, 0, 0), start=0, end=1, now_ms=0)
    deferred.handle_timer(1)
    assert forwarded == []
    deferred.forward_all(1)
    assert (forwarded, deferred.next_deadline_ms()) == ([(PEER, ["news"])], None)
