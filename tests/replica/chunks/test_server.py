"""Unit tests of the sending side of chunked transfers."""

from functools import partial

from kvgossip.config import CHUNK_BYTES, Tuning
from kvgossip.model.causality.dot import Dot
from kvgossip.model.causality.hlc import Timestamp
from kvgossip.model.crdt.lww_register import LwwRegister
from kvgossip.model.crdt.value import Value
from kvgossip.model.digest import entry_digest
from kvgossip.model.encoding.entries import encode_entry
from kvgossip.model.ids import Address, ReplicaId
from kvgossip.replica.chunks.server import IDLE_MS, OFFERED_BYTES_MAX, ChunkServer
from kvgossip.replica.interface.effects import Now
from kvgossip.replica.interface.outbox import Outbox
from kvgossip.wire.messages import ChunkAsk
from tests.replica.manual_replica import kv, with_tuning

A, B = Address("a:1"), Address("b:1")
KEY = kv("large")
SIZE = 1 << 20


class Source:
    """A ``ChunkServer``, and a store that counts its reads."""

    def __init__(self, tuning=None):
        self.rows, self.read_count, self.write_count = {}, 0, 0
        self.outbox = Outbox()
        self.server = ChunkServer(self, partial(entry_digest, 42), tuning or Tuning(), self.outbox, 0)

    def get(self, key):
        self.read_count += 1
        return self.rows.get(key)

    def write(self, key=KEY, size=SIZE):
        self.write_count += 1
        dot = Dot(ReplicaId(1), self.write_count)
        self.rows[key] = encode_entry(
            LwwRegister(timestamp=Timestamp(self.write_count), dot=dot, value=Value(bytes(size)))
        )
        return self.rows[key]

    def offer(self, key=KEY):
        return self.server.load(key, 0)

    def rewrite_until_offers_are_evicted(self):
        for _ in range(OFFERED_BYTES_MAX // SIZE + 1):
            self.write()
            self.offer()

    def request(self, offer, offset=0, peer=A):
        self.server.handle_request(peer, ChunkAsk(offer.key, offer.digest, offset))
        self.server.check_invariants()
        [(to, chunk)] = self.outbox.take()
        assert (to, chunk.key, chunk.digest, chunk.offset) == (peer, offer.key, offer.digest, offset)
        return chunk

    def fetch(self, offer, peer=A):
        return b"".join(self.request(offer, at, peer).data for at in range(0, offer.size, CHUNK_BYTES))


def test_an_offered_version_is_served_from_one_read_although_it_was_overwritten():
    source = Source()
    data, offer = source.write(), source.offer()
    source.write()
    assert source.fetch(offer) == data
    assert source.read_count == 1
    assert source.request(offer, len(data) + 1).data == b""


def test_a_version_stays_for_as_long_as_a_peer_fetches_it():
    source = Source()
    data, offer = source.write(), source.offer()
    chunks = []
    for step, offset in enumerate(range(0, len(data), CHUNK_BYTES), start=1):
        chunks.append(source.request(offer, offset).data)
        source.server.handle_timer(Now(monotonic_ms=step * IDLE_MS, wall_ms=0))
        if step == 1:
            source.rewrite_until_offers_are_evicted()
            for number in range(60):  # the same peer also fetches more small entries than a cache holds
                source.write(kv(str(number)), CHUNK_BYTES // 4 * 3)
                source.fetch(source.offer(kv(str(number))))
    assert b"".join(chunks) == data


def test_all_requests_for_a_version_that_has_gone_get_one_successor_which_is_kept():
    source = Source()
    source.write()
    offer = source.offer()
    source.rewrite_until_offers_are_evicted()
    current = source.rows[KEY]
    first = source.request(offer)
    source.rewrite_until_offers_are_evicted()
    assert (first.data, source.request(offer, CHUNK_BYTES).successor) == (b"", first.successor)
    assert source.fetch(first.successor) == current


def test_a_row_that_was_removed_has_no_successor():
    source = Source()
    source.write()
    offer = source.offer()
    source.rewrite_until_offers_are_evicted()
    del source.rows[KEY]
    chunk = source.request(offer)
    assert (chunk.data, chunk.successor) == (b"", None)


def test_idle_versions_are_dropped_and_read_again_on_request():
    source = Source()
    data, offer = source.write(), source.offer()
    source.request(offer)
    for _ in range(2):
        assert source.server.kept_bytes > 0
        source.server.handle_timer(Now(monotonic_ms=source.server.next_deadline_ms(), wall_ms=0))
    assert source.server.kept_bytes == 0
    assert source.fetch(offer) == data
    assert source.read_count == 2


def test_memory_is_bounded_however_many_peers_and_versions_there_are():
    for budget, expected_max in (512 << 20, OFFERED_BYTES_MAX + 2 * 5 * SIZE), (6 * SIZE, 6 * SIZE):
        source = Source(with_tuning(transfer_bytes_max=budget))
        for peer in (A, B) * 20:
            source.write()
            source.request(source.offer(), peer=peer)
            assert source.server.kept_bytes <= expected_max
