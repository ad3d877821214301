"""The log keeps no more than its bytes, and a node that leaves holds nothing back."""

from kvgossip.config import Tuning
from kvgossip.model.ids import Address, Key, ReplicaId, StartNumber
from kvgossip.protocol.gossip.deferred_rumors import DeferredRumors
from kvgossip.protocol.gossip.log_replay import LOG_BYTES_MAX
from kvgossip.protocol.gossip.replication_log import LogPeer, ReplicationLog
from kvgossip.protocol.outbox import Outbox
from kvgossip.wire.messages import Carried, LogNote

PEER = Address("n2:1")


def test_a_log_with_too_many_bytes_leaves_its_peer_to_an_exchange() -> None:
    log = ReplicationLog(Tuning(), Outbox(), StartNumber(1))
    log.set_peers([LogPeer(PEER, ReplicaId(2))], down=(), members=7, now_ms=0)
    entry = Carried(Key(b"\1k"), bytes(4_094))
    log.add([entry] * (LOG_BYTES_MAX // 4_096), {}, 0)
    assert log.take_skipping() == []
    log.add([entry], {}, 0)
    assert (log.take_skipping(), log.hot_count) == ([PEER], 0)
    log.check_invariants()


def test_a_node_that_leaves_passes_on_what_it_holds_back() -> None:
    passed = []
    held = DeferredRumors(Tuning(), lambda sender, news, now_ms: passed.append((sender, news)))
    held.hold(PEER, ["news"], LogNote(7, 0, 0), start=0, end=1, now_ms=0)
    held.handle_timer(1)
    assert passed == []
    held.pass_on_all(1)
    assert (passed, held.next_deadline_ms()) == ([(PEER, ["news"])], None)
