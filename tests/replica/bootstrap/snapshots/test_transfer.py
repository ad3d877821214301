"""When a new node asks for a snapshot, and how it gets all the data if that fails."""

from unittest.mock import Mock

import msgpack
import pytest
from msgspec import structs

from kvgossip.errors import EncodingError, StoreError
from kvgossip.model.crdt.value import Value
from kvgossip.model.ids import Address
from kvgossip.replica.bootstrap.snapshots.receiver import SnapshotReceiver
from kvgossip.replica.bootstrap.snapshots.source import WINDOW_BLOCKS, decode_header, encode_header
from kvgossip.replica.health.lag.stalls import SILENT_MS
from kvgossip.replica.health.reporter import Vitals
from kvgossip.replica.health.traffic_stats import ANTI_ENTROPY
from kvgossip.replica.interface.effects import Now
from kvgossip.replica.replica import Replica
from kvgossip.replica.writes.metadata import META_UNINDEXED
from kvgossip.replica.writes.operations import Write
from kvgossip.store.memory import MemoryExport, MemoryImport, MemoryStore
from kvgossip.wire import codec
from kvgossip.wire.messages import Message, SnapshotAsk, SnapshotBlock
from tests.replica.bootstrap.snapshots.tampered_copy import LIMIT_MS, ROW_COUNT, Copy
from tests.replica.manual_replica import kv


@pytest.fixture
def copy(monkeypatch: pytest.MonkeyPatch) -> Copy:
    return Copy(monkeypatch)


def test_a_snapshot_counts_as_anti_entropy_and_restarts_the_replica(copy: Copy) -> None:
    assert copy.finish() == (1, 0)
    status = copy.new.running.status()
    received = status.received[ANTI_ENTROPY]
    assert (received.entries, status.generation) == (ROW_COUNT, 2)
    assert received.bytes > 100 * ROW_COUNT
    assert status.replica != copy.source.running.status().replica


def test_both_ends_need_their_connection_until_the_last_block_has_arrived(copy: Copy) -> None:
    def needs() -> list[bool]:
        now_us = copy.harness.scheduler.now_us
        pairs = [
            (copy.source, copy.new),
            (copy.new, copy.source),
            (copy.source, copy.source),
            (copy.new, copy.new),
        ]
        return [node.running.has_snapshot_in_transit(peer.address, node.now(now_us)) for node, peer in pairs]

    copy.run_to_the_middle()
    assert needs() == [True, True, False, False]
    copy.run_until(lambda: copy.harness.count("snapshots_sent") == 1)
    assert needs()[0]
    copy.harness.run(10_000)
    assert not any(needs())


def test_progress_shows_before_any_row_is_stored(copy: Copy) -> None:
    copy.run_to_the_middle()
    lag = copy.new.running.lag.read(copy.new.now(copy.harness.scheduler.now_us).monotonic_ms)
    assert lag is not None
    assert 0 < lag.received_entries < ROW_COUNT
    assert lag.missing_entries == ROW_COUNT - lag.received_entries
    assert not copy.new.running.status().entry_count


def test_a_node_stays_incomplete_on_disk_until_an_exchange_has_followed(copy: Copy) -> None:
    copy.run_to_the_middle()
    key = copy.harness.write(copy.source, "during the transfer")
    copy.run_until(lambda: copy.new.running.status().entry_count > 0)
    heal = copy.harness.partition([copy.new], [copy.source])
    copy.harness.cluster.crash(copy.new, is_power_loss=True)
    copy.harness.cluster.start(copy.new)
    copy.harness.run(5_000)
    assert copy.new.running.bootstrap.is_unready
    assert not copy.harness.has_key(copy.new, key)
    heal()
    copy.finish()


@pytest.mark.slow
def test_a_transfer_that_takes_long_is_no_stall(copy: Copy) -> None:
    held: list[SnapshotBlock] = []

    def hold(message: Message) -> Message | None:
        return held.append(message) if isinstance(message, SnapshotBlock) else message

    def deliver_one(replica: Replica, now: Now) -> None:
        copy.tamper = lambda message: message
        replica.receive(copy.source.address, codec.encode(held.pop(0)), now)
        copy.tamper = hold
        replica.lag.sample(now)
        assert not replica.lag.read_stalls()

    copy.harness.cluster.feed(copy.source, lambda replica, now: replica.handle_vitals(Vitals(0, 0, 0), now))
    copy.tamper = hold
    copy.run_until(lambda: bool(held))
    for _ in range(SILENT_MS // 2_000 + 10):
        copy.harness.cluster.feed(copy.new, deliver_one)
        copy.harness.run(2_000)
    assert copy.new.running.bootstrap.is_unready
    assert not copy.harness.count("snapshots_failed")


def test_the_source_sends_no_more_than_it_was_asked_for(copy: Copy) -> None:
    copy.tamper = lambda message: None if isinstance(message, SnapshotBlock) else message
    copy.harness.cluster.start(copy.new)
    copy.harness.run(3_000)
    assert sum(isinstance(message, SnapshotBlock) for message in copy.seen) == WINDOW_BLOCKS


@pytest.mark.slow
@pytest.mark.parametrize("is_lost", [True, False])
@pytest.mark.parametrize(("times", "outcome"), [(1, (1, 1)), (2, (0, 2))])
def test_a_lost_or_corrupt_block_fails_the_transfer(
    copy: Copy, is_lost: bool, times: int, outcome: tuple[int, int]
) -> None:
    damaged: list[Message] = []

    def damage(message: Message) -> Message | None:
        if not isinstance(message, SnapshotBlock) or message.index != 5 or len(damaged) == times:
            return message
        damaged.append(message)
        return None if is_lost else structs.replace(message, data=message.data[::-1])

    copy.tamper = damage
    assert copy.finish() == outcome


@pytest.mark.parametrize(("lost", "failure_count"), [(SnapshotBlock, 1), (SnapshotAsk, 0)])
def test_a_reconnection_restarts_the_transfer_soon_but_only_if_blocks_were_lost(
    copy: Copy, lost: type, failure_count: int
) -> None:
    copy.run_to_the_middle()
    copy.lose_messages(lost, 1_100)
    copy.reconnect(copy.source.address)
    copy.harness.run(700)
    assert copy.harness.count("snapshots_ingested") == 1
    assert copy.finish() == (1, failure_count)


@pytest.mark.parametrize("is_source", [True, False])
def test_a_harmless_reconnection_does_not_shorten_the_timeout(copy: Copy, is_source: bool) -> None:
    copy.run_until(lambda: any(isinstance(message, SnapshotAsk) for message in copy.seen))
    if is_source:
        copy.reconnect(copy.source.address)
    copy.lose_messages(SnapshotAsk, 100)
    copy.reconnect(Address("another:1"))
    copy.lose_messages(SnapshotAsk, 3_000)
    assert not copy.harness.count("snapshots_ingested")
    assert copy.finish() == (1, 0)


def test_a_reconnection_does_not_discard_a_complete_snapshot(
    copy: Copy, monkeypatch: pytest.MonkeyPatch
) -> None:
    with monkeypatch.context() as busy_disk:
        busy_disk.setattr(SnapshotReceiver, "can_ingest", False)
        copy.run_until(lambda: copy.harness.count("snapshots_sent") == 1)
        copy.reconnect(copy.source.address)
        copy.harness.run(2_000)
    assert copy.finish() == (1, 0)


def test_a_dead_source_leaves_the_node_empty_and_unready(copy: Copy) -> None:
    copy.run_to_the_middle()
    copy.harness.cluster.crash(copy.source, is_power_loss=False)
    copy.harness.run(10_000)
    assert copy.new.running.bootstrap.is_unready
    assert not copy.new.running.status().entry_count
    copy.harness.cluster.start(copy.source)
    assert copy.finish() == (1, 1)


def test_a_full_disk_refuses_the_snapshot(copy: Copy) -> None:
    copy.run_to_the_middle()
    copy.new.disk.is_full = True
    copy.run_until(lambda: copy.harness.count("snapshots_failed") == 1)
    assert copy.new.running.bootstrap.is_unready
    copy.new.disk.is_full = False
    assert copy.finish() == (0, 1)


def test_a_node_with_an_unsuitable_disk_does_not_ask(copy: Copy, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(MemoryStore, "import_snapshot", Mock(side_effect=StoreError("the disk is slow")))
    assert copy.finish() == (0, 0)
    assert not any(isinstance(message, SnapshotAsk) for message in copy.seen)


def test_another_layout_is_no_failure(copy: Copy, monkeypatch: pytest.MonkeyPatch) -> None:
    """Up to 0.17.0, the first block continued with rows."""
    header = msgpack.packb(("rocksdb-1", b"seed", b"root", ROW_COUNT, b"7", 9, [("clock", bytes(99))]))
    monkeypatch.setattr(
        "kvgossip.replica.bootstrap.snapshots.source.encode_header", Mock(return_value=header[:-9])
    )
    assert copy.finish() == (0, 0)
    assert any(isinstance(message, SnapshotBlock) for message in copy.seen)


@pytest.mark.parametrize("header", [b"\xc1", b"\x97", encode_header("rows", row_count=1, size=0)])
def test_a_malformed_header_is_refused(header: bytes) -> None:
    with pytest.raises(EncodingError):
        decode_header(header, "rows")


def test_the_source_polls_an_export_that_is_not_ready(copy: Copy, monkeypatch: pytest.MonkeyPatch) -> None:
    with monkeypatch.context() as folding:
        folding.setattr(MemoryExport, "poll_size", poll_size := Mock(return_value=None))
        copy.run_until(lambda: poll_size.called)
        copy.harness.run(1_300)
        assert not any(isinstance(message, SnapshotBlock) for message in copy.seen)
    copy.harness.run(50)
    assert any(isinstance(message, SnapshotBlock) for message in copy.seen)
    assert copy.finish() == (1, 0)


def test_the_metadata_in_the_snapshot_decides_whether_it_may_be_copied(
    copy: Copy, monkeypatch: pytest.MonkeyPatch
) -> None:
    """The source may fall behind between the request and the fold."""
    finish = MemoryImport.finish
    monkeypatch.setattr(MemoryImport, "finish", lambda staged: finish(staged) | {META_UNINDEXED: b""})
    assert copy.finish() == (0, 2)


def test_a_local_error_is_not_retried(copy: Copy, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(MemoryImport, "feed", Mock(side_effect=StoreError("too many open files")))
    assert copy.finish() == (0, 1)


def test_a_write_on_the_receiver_ends_the_transfer(copy: Copy, monkeypatch: pytest.MonkeyPatch) -> None:
    copy.run_to_the_middle()
    copy.harness.cluster.checkers.clear()  # they know only the writes of their own clients
    monkeypatch.setattr(copy.harness.cluster.requests, "handle_done", lambda node, done: node.tickets.clear())

    def write(replica: Replica, now: Now) -> None:
        copy.new.tickets[replica.write([Write(kv("local"), Value(b"kept"))], now)] = []

    copy.harness.cluster.feed(copy.new, write)
    assert copy.finish() == (0, 1)
    assert copy.harness.has_key(copy.source, kv("local"))


def test_a_source_that_is_rebuilding_its_index_refuses(copy: Copy) -> None:
    copy.source.disk.store._meta[META_UNINDEXED] = b"\xff"
    assert copy.finish() == (0, 0)


def test_another_zone_gets_no_snapshot(monkeypatch: pytest.MonkeyPatch) -> None:
    assert Copy(monkeypatch, zone="branch").finish() == (0, 0)


def test_a_small_store_is_not_asked(monkeypatch: pytest.MonkeyPatch) -> None:
    copy = Copy(monkeypatch, rows_min=ROW_COUNT + 1)
    copy.finish()
    assert not any(isinstance(message, SnapshotAsk) for message in copy.seen)


def test_the_retry_prefers_a_source_that_has_offered_since(copy: Copy) -> None:
    other = copy.harness.add_node(2, [copy.source.address])
    other.snapshot_rows_min = 1
    copy.harness.cluster.start(other)
    copy.harness.run(5_000)
    copy.seen.clear()
    asked: list[Address] = []
    copy.tamper = lambda message: None if isinstance(message, SnapshotBlock) and len(asked) < 2 else message
    copy.harness.cluster.start(copy.new)

    def has_retried() -> bool:
        transfer = copy.new.running._components.snapshot_receiver._transfer
        if transfer is not None and len(asked) <= copy.new.running.status().counters.get(
            "snapshots_failed", 0
        ):
            asked.append(transfer.source)
        return len(asked) == 2

    copy.harness.run(1)
    assert copy.harness.wait(has_retried, LIMIT_MS, step_ms=5) is not None
    assert asked == [copy.source.address, other.address]
