"""The law of a mirror: behind ``present``, the changes that it told add up to what the node holds."""

import json
from random import Random

import pytest

from kvgossip.client.errors import NotAllowed, NotReached, Refused, RequestError
from kvgossip.client.following.change_tracker import Mirror
from kvgossip.client.following.reconnect_policy import PAUSE_S_MAX, Reconnecting
from tests.client.test_failover import turn


def put(key, value, **more):
    return {
        "event": "put",
        "key": key,
        "value": value,
        "type": "text/plain",
        "etag": f'"{key}{value}"',
        **more,
    }


def take(mirror, *events):
    """The changes of some lines, as (key, value)."""
    lines = [json.dumps(event).encode() + b"\n" for event in events]
    return [(key, entry and entry.value) for line in lines for key, entry in mirror.take(line)]


def test_each_version_of_a_key_is_told_once():
    mirror = Mirror("a")
    assert mirror.request().target == "/v1/kv?prefix=a&watch"
    assert take(mirror, put("a", "1"), put("a", "1"), put("a", "2")) == [("a", "1"), ("a", "2")]
    assert take(mirror, {"event": "delete", "key": "a"}, {"event": "expire", "key": "a"}) == [("a", None)]


def test_what_is_not_shown_again_was_deleted():
    mirror = Mirror("")
    take(mirror, put("a", "1"), put("b", "1"), {"event": "present", "token": "t"})
    assert mirror.request().target == "/v1/kv?watch&token=t"
    assert take(mirror, {"event": "reset", "reason": "it was away"}, put("b", "1")) == []
    assert mirror.request().target == "/v1/kv?watch", "nothing says any more what was seen"
    assert take(mirror, put("b", "1"), {"event": "present", "token": "u"}) == [("a", None)]


def test_a_walk_goes_on_at_another_node():
    mirror = Mirror("")
    take(mirror, put("a", "1"), put("b", "1"), {"event": "present", "token": "t"})
    take(mirror, {"event": "reset"}, put("a", "1", token="t.a"))
    assert mirror.request().target == "/v1/kv?watch&token=t.a"
    assert take(mirror, put("b", "2"), {"event": "present"}) == [("b", "2")], "a was shown before the break"


def test_only_a_wait_that_can_help_is_made():
    mirror = Mirror("")
    retry = Reconnecting(turn())
    errors = [NotReached(""), Refused("", status=400), NotAllowed("", status=401), RequestError("")]
    pauses = [retry.pause_s(mirror, error) for error in errors * 3]
    assert pauses[:3] == pytest.approx([0.1, 0.3, 0.7])
    assert pauses[-1] == PAUSE_S_MAX
    take(mirror, {"event": "mark", "token": "t"})
    assert retry.pause_s(mirror, None) == 0.1
    assert take(mirror, {"event": "end", "reason": "stopping"}) == []
    with pytest.raises(NotAllowed):
        take(mirror, {"event": "end", "reason": "forbidden"})


@pytest.mark.parametrize(
    ("error", "token"),
    [
        (Refused("", status=400, problem="bad-token"), ""),
        (Refused("", status=414, problem="target-too-long"), ""),
        (NotReached("", status=431), ""),
        (NotReached("", status=404), "t"),
        (NotAllowed("", status=401), "t"),
    ],
)
def test_only_a_token_that_is_rejected_is_dropped(error, token):
    mirror = Mirror("", token="t")
    Reconnecting(turn()).pause_s(mirror, error)
    assert mirror.token == token


@pytest.mark.parametrize("status", [400, 403, 404, 429])
def test_a_node_that_refuses_a_watch_is_not_asked_first_again(status):
    nodes = turn()
    refusing = nodes.first
    Reconnecting(nodes).pause_s(Mirror(""), Refused("", status=status))
    assert nodes.first != refusing


@pytest.mark.parametrize("is_stopping", [False, True])
def test_a_watch_that_worked_leaves_its_node_only_if_that_is_stopping(is_stopping):
    nodes, mirror = turn(), Mirror("")
    source, retry = nodes.first, Reconnecting(nodes)
    retry.connected()
    take(mirror, {"event": "present", "token": "t"}, *[{"event": "end", "reason": "stopping"}] * is_stopping)
    retry.pause_s(mirror, None)
    assert (nodes.first != source) is is_stopping


@pytest.mark.parametrize("line", [b"<html>", b"[]", b"{}", b"null", b'{"event": "put", "token": "x"}'])
def test_half_a_line_is_no_change_and_another_text_is_no_node(line):
    mirror = Mirror("", token="t")
    assert mirror.take(b'{"event": "put", "ke') == []
    with pytest.raises(RequestError, match="correct the URL"):
        mirror.take(line + b"\n")
    assert mirror.token == "t"


@pytest.mark.parametrize("seed", range(50))
def test_the_changes_add_up_to_what_the_node_holds(seed):
    """A node that begins anew at any time, a connection that breaks, and keys that change all the while."""
    random = Random(seed)
    held: dict[str, str] = {}
    known: dict[str, str] = {}
    mirror = Mirror("")

    def tell(*events):
        for key, value in take(mirror, *events):
            assert known.get(key) != value, "nothing is told twice"
            known.pop(key, None)
            if value is not None:
                known[key] = value

    def change():
        key = random.choice("abcdef")
        held.pop(key, None)
        if random.random() < 0.7:
            held[key] = str(random.randrange(1_000))
        return key

    for _ in range(20):
        mirror.request()
        if mirror.token and random.random() < 0.5:  # the node knows what the client has seen
            changed = {change() for _ in range(random.randrange(4))}
            tell(
                *(put(key, held[key]) if key in held else {"event": "delete", "key": key} for key in changed)
            )
        else:
            for _ in range(random.randrange(4)):
                change()
            if mirror.token:
                tell({"event": "reset"})
            for key in sorted(held):
                tell(put(key, held[key]))
                if random.random() < 0.1:
                    break  # the connection
            else:
                tell({"event": "present", "token": "t"})
                assert known == held
            continue
        tell({"event": "mark", "token": "t"})
        assert known == held
