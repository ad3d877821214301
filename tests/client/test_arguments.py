"""A missing or ill-typed argument never widens a request, and a bad one raises before anything is sent."""

import enum
import time
import uuid
from datetime import timedelta
from decimal import Decimal

import pytest

from kvgossip import Entry, InvalidArgument, RejectedError, WriteResult
from kvgossip.client import arguments, calls, element_calls
from kvgossip.client.async_collections import AsyncMap, AsyncSet
from kvgossip.client.collections import Map, Set
from kvgossip.config import KEY_BYTES_MAX, VALUE_BYTES_MAX
from kvgossip.service.validation import TTL_S_MAX
from tests.client.blocking_adapter import BlockingAdapter, collections

VALID_NAMES = [f"{number:04}" for number in range(699)]


class Color(str, enum.Enum):  # noqa: UP042
    RED = "red"


@pytest.fixture
def name():
    return f"arguments/{uuid.uuid4().hex}"


@pytest.fixture(params=["sync", "async"])
def offline(request, loop):
    """A set and a map that fail the test if they send a request."""

    def send(call):
        raise AssertionError(f"{call.request.method} {call.request.target} was sent")

    if request.param == "sync":
        return Set(send, "s"), Map(send, "m")
    return BlockingAdapter(AsyncSet(send, "s"), loop), BlockingAdapter(AsyncMap(send, "m"), loop)


def test_client_limits_match_node_limits():
    assert (arguments.ELEMENT_BYTES_MAX + 1, arguments.VALUE_BYTES_MAX) == (KEY_BYTES_MAX, VALUE_BYTES_MAX)
    assert arguments.TTL_S_MAX == TTL_S_MAX


@pytest.mark.parametrize("prefix", [True, False, b"", [], ()])
def test_an_ill_typed_prefix_does_not_match_every_key(kv, name, prefix):
    kv.set(name, 1)
    for use in (kv.delete_prefix, kv.count, kv.list, kv.items, kv.mv.list, kv.mv.items, kv.watch, kv.follow):
        with pytest.raises(TypeError, match=r"prefix .* string"):
            list(use(prefix))
    assert kv.get(name) == 1


def test_none_is_a_valid_prefix_for_reads_but_not_for_deletes(kv, name):
    kv.set(name, 1)
    with pytest.raises(TypeError):
        kv.delete_prefix(None)
    assert name in kv.list(None)
    assert kv.count(None) == kv.count()


def test_a_number_as_a_prefix_means_its_digits(kv, name):
    kv.set(name, 1)
    kv.set("0/zero", 1)
    assert (list(kv.list(0)), kv.count(0), kv.delete_prefix(0, partial_prefix=True)) == (["0/zero"], 1, 1)


@pytest.mark.parametrize("condition", [False, 0, b"", [], True, WriteResult(True), Entry("k", b"", "")])
def test_a_condition_without_an_etag_does_not_make_a_write_unconditional(kv, name, condition):
    kv.set(name, 1)
    for use in (lambda **kwargs: kv.set(name, 2, **kwargs), lambda **kwargs: kv.delete(name, **kwargs)):
        with pytest.raises((TypeError, InvalidArgument)):
            use(if_match=condition)
    with pytest.raises((TypeError, InvalidArgument)):
        kv.touch(name, 60, if_match=condition)
    entry = kv.get_entry(name)
    assert (entry.value, entry.expires_ms) == (1, None)


def test_none_as_a_context_does_not_delete_all_siblings(kv, name):
    kv.mv.set(name, "a", context=None)
    with pytest.raises(TypeError):
        kv.mv.delete(name, context=None)
    assert kv.mv.get(name).values == ("a",)


def test_none_as_a_name_is_rejected(kv):
    for use in (
        kv.counter(None).add,
        kv.counter(None).get,
        *(handle.clear for handle in collections(kv, None)),
    ):
        with pytest.raises(TypeError):
            use()
    for collection in collections(kv, ""):
        with pytest.raises(ValueError, match="empty"):
            collection.clear()


def test_a_batch_rejects_an_ill_typed_argument_when_it_is_queued(kv):
    batch = kv.batch()
    for use in (batch.get, batch.delete, lambda key: batch.set(key, 1)):
        with pytest.raises(TypeError):
            use(None)
    with pytest.raises(TypeError):
        batch.set("k", 1, ttl=True)
    assert batch.run() == []


def test_non_string_fields_do_not_collide(kv, name):
    _, fields = collections(kv, name)
    identifier = uuid.uuid4()
    for field in ("", True, False, 0, 1.5, identifier):
        fields.set(field, repr(field))
    assert sorted(fields.copy()) == sorted(["", "True", "False", "0", "1.5", str(identifier)])
    fields.update({True: "again"})
    assert (fields.pop(True), fields.pop(""), fields.get(0)) == ("again", "''", "0")
    assert len(fields.copy()) == 4


def test_none_is_not_a_valid_field_or_member(offline):
    members, fields = offline
    assert (fields.get(None, 7), fields.pop(None, 7), members.discard(None)) == (7, 7, None)
    for use in (fields.pop, members.remove):
        with pytest.raises(KeyError):
            use(None)
    for use in (fields.add, fields.setdefault, members.add, lambda field: fields.set(field, 1)):
        with pytest.raises(TypeError):
            use(None)
    for use in (fields.update, fields.replace, members.update, members.replace, members.intersection_update):
        for nothing in (None, ""):
            with pytest.raises(TypeError):
                use(nothing)


@pytest.mark.parametrize(
    "bad", [None, True, ("a",), b"\xff", "\ud800", "x" * 1_023], ids=lambda x: ascii(x)[:9]
)
def test_a_bad_member_raises_before_the_first_is_sent(offline, bad):
    members, _ = offline
    for use in (members.update, members.replace, members.symmetric_difference_update):
        with pytest.raises((TypeError, InvalidArgument)):
            use([*VALID_NAMES, bad])


@pytest.mark.parametrize(
    "bad",
    [
        (None, 1),
        ("x" * 1_023, 1),
        ("a", object()),
        ("a", float("nan")),
        ("a", bytes(VALUE_BYTES_MAX + 1)),
        "abc",
    ],
    ids=["none", "long", "object", "nan", "large", "no pair"],
)
def test_a_bad_field_or_value_raises_before_the_first_is_sent(offline, bad):
    _, fields = offline
    for use in (fields.update, fields.replace):
        with pytest.raises((TypeError, ValueError)):
            use([*((field, 1) for field in VALID_NAMES), bad])


@pytest.mark.parametrize("ttl", [0, -1, timedelta(0), float("nan"), float("inf"), 1e12, "soon", ""])
def test_an_invalid_ttl_is_rejected_locally_with_the_nodes_problem_type(offline, ttl):
    members, fields = offline
    for use in (
        lambda: members.add("a", ttl=ttl),
        lambda: fields.set("a", 1, ttl=ttl),
        lambda: fields.touch(ttl),
    ):
        with pytest.raises(RejectedError) as error:
            use()
        assert (error.value.status, error.value.problem) == (400, "bad-ttl")


@pytest.mark.parametrize(
    ("ttl", "sent"),
    [
        (90, "90"),
        (0.5, "0.5"),
        (1e-7, "0.001"),
        (Decimal("1.5"), "1.5"),
        (timedelta(days=1, milliseconds=5), "86400.005"),
        ("90", "90"),
        ("1h30m", "5400"),
        ("500ms", "0.5"),
    ],
)
def test_a_ttl_is_sent_in_seconds(ttl, sent):
    assert calls.put("k", 1, ttl=ttl).request.target == f"/v1/kv/k?ttl={sent}"


def test_never_is_still_a_ttl_for_touch():
    assert element_calls.touch("kv", "k", "never").request.target == "/v1/kv/k?ttl=never"


def test_a_timedelta_is_accepted_wherever_seconds_are(kv, server, name):
    day, start_ms = timedelta(days=1), time.time() * 1_000
    members, fields = collections(kv, name)
    kv.set(f"{name}/set", 1, ttl=day)
    kv.batch().set(f"{name}/batch", 1, ttl=day).run()
    kv.counter(f"{name}/add").add(ttl=day)
    kv.set(f"{name}/touch", 1)
    kv.touch(f"{name}/touch", day)
    kv.mv.set(name, 1, ttl=day)
    members.add("a", ttl=day)
    fields.set("a", 1, ttl=day)
    expiries = [kv.get_entry(key, max_staleness=day).expires_ms for key in kv.list(name)]
    expiries.append(kv.mv.get(name).entries[0].expires_ms)
    for target in (f"/v1/set/{name}?member=a", f"/v1/map/{name}?field=a"):
        expiries.append(int(server.get(target).headers["kv-expires"]))
    assert [round((expires_ms - start_ms) / 3_600_000) for expires_ms in expiries] == [24] * 7
    assert members.touch(day)
    assert fields.touch(day)


def test_numbers_bytes_and_enums_are_members_as_in_redis(kv, name):
    members, _ = collections(kv, name)
    assert members.update([7, "7", 1.5, b"tea", Color.RED, ""]) == 5
    assert members.copy() == {"7", "1.5", "tea", "red", ""}
    for member in (7, b"tea", Color.RED, ""):
        members.remove(member)
    assert members.copy() == {"1.5"}


@pytest.mark.parametrize("name", ["", "two words", "é", "x" * 65])
def test_an_invalid_idempotency_key_raises_before_anything_is_sent(offline, name):
    with pytest.raises(ValueError, match="1 to 64"):
        offline[1].add("hits", idempotency_key=name)
