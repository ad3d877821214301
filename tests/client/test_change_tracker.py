"""After a ``present`` event, replaying the changes that a tracker reported gives the node's state."""

import json
from random import Random

import pytest

from kvgossip.client.errors import AccessDeniedError, RejectedError, RequestError, UnreachableError
from kvgossip.client.following.change_tracker import ChangeTracker
from kvgossip.client.following.subscription import DELAY_S_MAX, ReconnectPolicy
from tests.client.failover_outcomes import make_node_order


def put(key, value, **extra):
    return {
        "event": "put",
        "key": key,
        "value": value,
        "type": "text/plain",
        "etag": f'"{key}{value}"',
        **extra,
    }


def feed(tracker, *events):
    """Feed events to a tracker, and return the resulting changes as (key, value)."""
    lines = [json.dumps(event).encode() + b"\n" for event in events]
    return [(key, entry and entry.value) for line in lines for key, entry in tracker.handle_line(line)]


def test_each_version_of_a_key_is_reported_once():
    tracker = ChangeTracker("a")
    assert tracker.request().target == "/v1/kv?prefix=a&watch"
    assert feed(tracker, put("a", "1"), put("a", "1"), put("a", "2")) == [("a", "1"), ("a", "2")]
    assert feed(tracker, {"event": "delete", "key": "a"}, {"event": "expire", "key": "a"}) == [("a", None)]


def test_keys_not_resent_after_a_reset_are_reported_as_deleted():
    tracker = ChangeTracker("")
    feed(tracker, put("a", "1"), put("b", "1"), {"event": "present", "token": "t"})
    assert tracker.request().target == "/v1/kv?watch&token=t"
    assert feed(tracker, {"event": "reset", "reason": "it was away"}, put("b", "1")) == []
    assert tracker.request().target == "/v1/kv?watch", "the reset drops the token"
    assert feed(tracker, put("b", "1"), {"event": "present", "token": "u"}) == [("a", None)]


def test_an_interrupted_resend_resumes_on_another_node():
    tracker = ChangeTracker("")
    feed(tracker, put("a", "1"), put("b", "1"), {"event": "present", "token": "t"})
    feed(tracker, {"event": "reset"}, put("a", "1", token="t.a"))
    assert tracker.request().target == "/v1/kv?watch&token=t.a"
    assert feed(tracker, put("b", "2"), {"event": "present"}) == [("b", "2")], "a was shown before the break"


def test_backoff_grows_to_its_limit_and_resets_after_progress():
    tracker = ChangeTracker("")
    policy = ReconnectPolicy(make_node_order())
    errors = [
        UnreachableError(""),
        RejectedError("", status=400),
        AccessDeniedError("", status=401),
        RequestError(""),
    ]
    delays = [policy.next_delay_s(tracker, error) for error in errors * 3]
    assert delays[:3] == pytest.approx([0.1, 0.3, 0.7])
    assert delays[-1] == DELAY_S_MAX
    feed(tracker, {"event": "mark", "token": "t"})
    assert policy.next_delay_s(tracker, None) == 0.1
    assert feed(tracker, {"event": "end", "reason": "stopping"}) == []
    with pytest.raises(AccessDeniedError):
        feed(tracker, {"event": "end", "reason": "forbidden"})


@pytest.mark.parametrize(
    ("error", "token"),
    [
        (RejectedError("", status=400, problem="bad-token"), ""),
        (RejectedError("", status=414, problem="target-too-long"), ""),
        (UnreachableError("", status=431), ""),
        (UnreachableError("", status=404), "t"),
        (AccessDeniedError("", status=401), "t"),
    ],
)
def test_only_a_token_that_is_rejected_is_dropped(error, token):
    tracker = ChangeTracker("", token="t")
    ReconnectPolicy(make_node_order()).next_delay_s(tracker, error)
    assert tracker.token == token


@pytest.mark.parametrize("status", [400, 403, 404, 429])
def test_a_node_that_rejects_a_watch_is_no_longer_preferred(status):
    nodes = make_node_order()
    rejecting = nodes.first
    ReconnectPolicy(nodes).next_delay_s(ChangeTracker(""), RejectedError("", status=status))
    assert nodes.first != rejecting


@pytest.mark.parametrize("is_stopping", [False, True])
def test_a_healthy_watch_switches_nodes_only_if_its_node_is_stopping(is_stopping):
    nodes, tracker = make_node_order(), ChangeTracker("")
    source, policy = nodes.first, ReconnectPolicy(nodes)
    policy.on_connected()
    feed(tracker, {"event": "present", "token": "t"}, *[{"event": "end", "reason": "stopping"}] * is_stopping)
    policy.next_delay_s(tracker, None)
    assert (nodes.first != source) is is_stopping


@pytest.mark.parametrize("line", [b"<html>", b"[]", b"{}", b"null", b'{"event": "put", "token": "x"}'])
def test_a_truncated_line_is_ignored_and_a_malformed_event_is_an_error(line):
    tracker = ChangeTracker("", token="t")
    assert tracker.handle_line(b'{"event": "put", "ke') == []
    with pytest.raises(RequestError, match="correct the URL"):
        tracker.handle_line(line + b"\n")
    assert tracker.token == "t"


@pytest.mark.parametrize("seed", range(50))
def test_replaying_the_changes_gives_the_nodes_state(seed):
    """Keys change continuously, while the node resets the watch and the connection breaks at random."""
    random = Random(seed)
    stored: dict[str, str] = {}
    reported: dict[str, str] = {}
    tracker = ChangeTracker("")

    def deliver(*events):
        for key, value in feed(tracker, *events):
            assert reported.get(key) != value, "no change is reported twice"
            reported.pop(key, None)
            if value is not None:
                reported[key] = value

    def change():
        key = random.choice("abcdef")
        stored.pop(key, None)
        if random.random() < 0.7:
            stored[key] = str(random.randrange(1_000))
        return key

    for _ in range(20):
        tracker.request()
        if tracker.token and random.random() < 0.5:  # the node knows what the client has seen
            changed = {change() for _ in range(random.randrange(4))}
            deliver(
                *(
                    put(key, stored[key]) if key in stored else {"event": "delete", "key": key}
                    for key in changed
                )
            )
        else:
            for _ in range(random.randrange(4)):
                change()
            if tracker.token:
                deliver({"event": "reset"})
            for key in sorted(stored):
                deliver(put(key, stored[key]))
                if random.random() < 0.1:
                    break  # the connection breaks
            else:
                deliver({"event": "present", "token": "t"})
                assert reported == stored
            continue
        deliver({"event": "mark", "token": "t"})
        assert reported == stored
