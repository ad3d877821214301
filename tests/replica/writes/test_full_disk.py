"""A node with a full disk accepts only deletes, from clients and from peers."""

import pytest

from kvgossip.replica.health.reporter import Vitals
from kvgossip.replica.interface.results import Rejected, RejectReason, Written
from tests.replica.manual_replica import ManualReplica, is_gossip, kv, mv, run

VALUE_BYTES = 2_000
VALUES = 300


@pytest.mark.parametrize("make_key", [kv, mv])
def test_a_client_can_delete_and_not_put(make_key: type) -> None:
    node = ManualReplica()
    node.write(make_key("a"), b"1")
    node.store.full_reason = "no room"
    put, delete = node.put(make_key("b"), b"2"), node.delete(make_key("a"))
    assert [change.key for batch in node.commits for change in batch.changes] == [make_key("a")]
    node.commit()
    rejected = node.results[put]
    assert isinstance(rejected, Rejected)
    assert rejected.reason is RejectReason.DISK_FULL
    assert isinstance(node.results[delete], Written)
    assert (node.bodies(make_key("a")), node.bodies(make_key("b"))) == ([], [])


def test_node_reports_a_full_disk_while_accepting_deletes() -> None:
    node = ManualReplica()
    node.write(kv("a"), b"1")
    node.store.full_reason = "no room"
    node.write(kv("a"), None)
    assert node.replica.health_problems == ("disk-full",)
    assert "no room" in str(node.replica.admission.read_only_reason)
    node.store.full_reason = None
    assert node.replica.health_problems == ()
    node.write(kv("a"), b"2")


@pytest.mark.slow
def test_remote_deletes_are_merged_and_values_follow_once_there_is_space() -> None:
    n1, n2 = ManualReplica(), ManualReplica("n2", seeds=["n1"])
    n1.write(kv("old"), b"1")
    run([n1, n2], 3_000)
    assert n2.bodies(kv("old")) == [b"1"]
    n2.store.full_reason = "no room"
    n1.write(kv("new"), b"2")
    n1.write(kv("large"), bytes(100_000))
    n1.write(kv("old"), None)
    run([n1, n2], 60_000)
    assert n2.bodies(kv("old")) == []
    assert (n2.bodies(kv("new")), n2.bodies(kv("large"))) == ([], [])
    n2.store.full_reason = None
    run([n1, n2], 120_000)
    assert (n2.bodies(kv("new")), n2.bodies(kv("large"))) == ([b"2"], [bytes(100_000)])
    assert n1.replica.status().root == n2.replica.status().root
    assert n1.replica.status().clock == n2.replica.status().clock


def announce(node: ManualReplica, *health_problems: str) -> None:
    node.replica.handle_vitals(Vitals(0, 0, 0, health_problems), node.now)
    node.perform_effects()


def pair_with_full_second(*, holds_old_values: bool = False) -> tuple[ManualReplica, ManualReplica]:
    n1, n2 = ManualReplica(), ManualReplica("n2", seeds=["n1"])
    n1.write(kv("old"), b"1")
    for number in range(VALUES * holds_old_values):
        n1.write(kv(f"k{number}"), b"o" * VALUE_BYTES)
    run([n1, n2], 3_000)
    announce(n2, "disk-full")
    run([n1, n2], 3_000)
    return n1, n2


def write_values(node: ManualReplica) -> None:
    for number in range(VALUES):
        node.write(kv(f"k{number}"), b"n" * VALUE_BYTES)


@pytest.mark.slow
@pytest.mark.parametrize("holds_old_values", [False, True])
def test_a_node_that_reports_a_full_disk_is_sent_deletes_and_not_the_values(holds_old_values: bool) -> None:
    n1, n2 = pair_with_full_second(holds_old_values=holds_old_values)
    n2.store.full_reason = "no room"
    n1.write(kv("old"), None)
    write_values(n1)
    sent_bytes = run([n1, n2], 100)
    assert n2.bodies(kv("old")) == []
    sent_bytes += run([n1, n2], 60_000)
    assert sent_bytes < VALUES * VALUE_BYTES, "a dozen exchanges together cost less than the values once"
    n2.store.full_reason = None
    announce(n2)
    run([n1, n2], 60_000)
    assert n1.replica.status().root == n2.replica.status().root
    assert n1.replica.status().clock == n2.replica.status().clock


@pytest.mark.slow
def test_a_delete_reaches_a_full_node_by_an_exchange_if_its_rumor_is_lost() -> None:
    n1, n2 = pair_with_full_second()
    n2.store.full_reason = "no room"
    write_values(n1)
    n1.write(kv("old"), None)
    run([n1, n2], 60_000, drops=is_gossip)
    assert n2.bodies(kv("old")) == []


@pytest.mark.slow
def test_node_wrongly_reported_as_full_is_probed_and_never_covers_withheld_writes() -> None:
    n1, n2 = pair_with_full_second()
    dots = {kv(f"k{number}"): n1.write(kv(f"k{number}"), b"n").dot for number in range(VALUES)}
    run([n1, n2], 60_000)
    stored = {key for key in dots if n2.bodies(key)}
    assert 0 < len(stored) < VALUES
    assert {key for key, dot in dots.items() if n2.replica.status().clock.covers_all([dot])} == stored
