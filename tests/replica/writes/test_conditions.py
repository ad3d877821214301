"""Preconditions are evaluated against staged rows, and their result waits for those to be durable."""

import pytest

from kvgossip.model.crdt.value import Value
from kvgossip.model.ids import Key
from kvgossip.replica.interface.results import Rejected, RejectReason, Ticket, Written
from kvgossip.replica.writes.operations import Condition, Write
from tests.replica.manual_replica import ManualReplica, kv, mv

CREATE_ONLY = Condition(if_none_match=("*",))


def put_if(node: ManualReplica, key: Key, body: bytes, condition: Condition) -> Ticket:
    return node.begin(Write(key, Value(body), condition=condition))


def is_rejected(node: ManualReplica, ticket: Ticket) -> bool:
    result = node.results[ticket]
    return isinstance(result, Rejected) and result.reason is RejectReason.PRECONDITION_FAILED


def test_precondition_sees_staged_rows_and_its_result_waits_for_their_commit() -> None:
    node = ManualReplica()
    first = node.put(kv("a"), b"1")
    second = put_if(node, kv("a"), b"2", CREATE_ONLY)
    assert node.results == {}, "the rejection depends on a row that is not durable"
    node.commit()
    assert isinstance(node.results[first], Written)
    assert is_rejected(node, second)
    assert node.bodies(kv("a")) == [b"1"]


def test_create_only_works_on_a_new_a_deleted_and_an_expired_key() -> None:
    node = ManualReplica()
    node.write(kv("deleted"), b"1")
    node.write(kv("deleted"), None)
    node.begin(Write(kv("expired"), Value(b"1", expires_ms=node.now.wall_ms + 10)))
    node.perform_effects()
    node.commit()
    node.advance(20)
    for name in ("new", "deleted", "expired"):
        ticket = put_if(node, kv(name), b"2", CREATE_ONLY)
        node.commit()
        assert isinstance(node.results[ticket], Written), name


@pytest.mark.parametrize("key", [kv("a"), mv("a")], ids=["kv", "mv"])
@pytest.mark.parametrize("first", [b"new", b"there already"])
def test_only_one_of_two_writes_matching_the_same_version_succeeds(key: Key, first: bytes) -> None:
    node = ManualReplica()
    etag = node.write(key, b"there already").etag
    winner = put_if(node, key, first, Condition(if_match=("other", etag)))
    loser = put_if(node, key, b"too late", Condition(if_match=(etag,)))
    node.commit()
    assert isinstance(node.results[winner], Written)
    assert is_rejected(node, loser)
    assert b"too late" not in node.bodies(key)


def test_wildcard_matches_only_a_live_value() -> None:
    node = ManualReplica()
    missing = put_if(node, kv("a"), b"1", Condition(if_match=("*",)))
    node.commit()
    assert is_rejected(node, missing)
    node.write(kv("a"), b"1")
    existing = put_if(node, kv("a"), b"2", Condition(if_match=("*",)))
    node.commit()
    assert isinstance(node.results[existing], Written)


def test_rejected_conditional_delete_returns_the_request_context() -> None:
    node = ManualReplica()
    written = node.write(mv("a"), b"1")
    ticket = node.delete(mv("a"), context=written.context, condition=Condition(if_match=("other",)))
    node.perform_effects()
    node.commit()
    rejected = node.results[ticket]
    assert isinstance(rejected, Rejected)
    assert rejected.context == written.context
    assert node.bodies(mv("a")) == [b"1"]
