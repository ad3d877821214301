"""A node with a full disk is sent only what it can store, and no clock covers what was withheld."""

import pytest

from kvgossip.model.causality.dot import Dot
from kvgossip.model.causality.hlc import Timestamp
from kvgossip.model.crdt.lww_register import LwwRegister
from kvgossip.model.crdt.value import Value
from kvgossip.model.ids import Key
from kvgossip.model.ledger_row import ROW_PREFIX
from kvgossip.wire import messages
from tests.replica.manual_replica import kv, with_tuning
from tests.replica.stores import ExchangePeer, clustered_hash, exchange_once, synced_pair


@pytest.mark.parametrize("is_pull", [True, False], ids=["pull", "push"])
@pytest.mark.parametrize("value_bytes", [1, 500], ids=["inline", "offered"])
def test_full_disk_gets_all_deletes_and_account_changes_but_only_one_value(
    is_pull: bool, value_bytes: int
) -> None:
    sender, full = (ExchangePeer(i, tuning=with_tuning(inline_bytes_max=100)) for i in (1, 2))
    sender.put_many(["v1", "v2", "v3"], bytes(value_bytes))
    urgent: dict[Key, Value | None] = {kv("d1"): None, kv("d2"): None}
    urgent |= {Key(ROW_PREFIX + name): Value(b"revoked") for name in (b"1", b"2")}
    for counter, (key, value) in enumerate(urgent.items(), start=4):
        sender.commit_entries({key: LwwRegister(Dot(sender.replica, counter), Timestamp(counter), value)})
    sender.full_disks = {full.address}
    exchange_once(*((full, sender) if is_pull else (sender, full)))
    assert full.rows().keys() >= urgent.keys()
    assert len(full.rows()) == len(urgent) + 1
    assert not full.clock.includes(sender.clock)


def shared_clocks(a: ExchangePeer, b: ExchangePeer) -> list[bytes]:
    """Run an exchange in which ``a`` fetches, and return the clock parts that it sends."""
    wire = exchange_once(a, b)
    assert wire.messages[messages.Fetch]
    return [share.clock for share in wire.sent(messages.ClockShare) if share.clock]


@pytest.mark.parametrize("is_full", [False, True])
def test_full_node_keeps_its_clock_if_it_could_not_merge_the_keys_that_both_have_written(
    is_full: bool,
) -> None:
    """Only the merge would have shown that its own versions win, and must be pushed."""
    a, b = synced_pair(40, hash_key=clustered_hash)
    b.put_many(["k1", "k2"], b"loses")
    for _ in range(2):
        a.put_many(["k1", "k2"], b"wins")
    a.full_disks = b.full_disks = {a.address} if is_full else set()
    assert bool(shared_clocks(a, b)) != is_full
    assert (a.rows() == b.rows()) != is_full


def test_full_node_hands_over_its_clock_if_it_fetches_only_keys_that_it_lacks() -> None:
    a, b = synced_pair(40, hash_key=clustered_hash)
    a.put("own")
    b.put("new")
    a.full_disks = b.full_disks = {a.address}
    assert shared_clocks(a, b)
    assert b.clock.includes(a.clock)
