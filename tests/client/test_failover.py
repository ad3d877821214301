"""Whom a client asks next, without any node: the outcomes are given."""

import json

import pytest

from kvgossip.client.errors import NoNode, NotAllowed, NotReached, RequestError
from kvgossip.client.http.connection_errors import ForeignResponse, TimedOut
from kvgossip.client.http.failover import CONNECT_S, ask, first_attempt
from kvgossip.client.http.headers import Headers
from kvgossip.client.http.node_order import AVOID_S, PIN_S, PINS_MAX, NodeOrder
from kvgossip.client.http.request import QUICK_BYTES_MAX, Reply, Request
from kvgossip.client.http.session import LOST_TOKENS_MAX, Session
from kvgossip.client.nodes.node_url import parse_urls

READ, WRITE = Request("GET", "/v1/kv/a"), Request("PUT", "/v1/kv/a", b"")
GONE, CUT = NotReached("no way there"), NotReached("it broke", may_be_done=True)
SILENT = TimedOut("no answer in time", may_be_done=True)
PROXY = ForeignResponse("no node", may_be_done=True, status=404)
NO_ACCOUNT = NotAllowed("who are you", status=401)
NAMED = Request("POST", "/v1/kv/a?add=1", None, {"Idempotency-Key": "order-7"})


def reply(status, problem="", session=None):
    lines = "Content-Type: application/problem+json\n" if problem else ""
    if session:
        lines += f"Kv-Session: {session}\n"
    document = {"type": f"/problems/{problem}", "title": "", "detail": ""}
    return Reply(status, Headers(f"\n{lines}"), json.dumps(document).encode() if problem else b"")


NOT_READY, UNKNOWN = reply(503, "not-ready"), reply(503, "outcome-unknown")


def turn(count=3):
    return NodeOrder(parse_urls(",".join(f"http://n{number}:1" for number in range(count))))


def go(asking, *outcomes):
    """Whom it asks, and how it ends: with an answer, or an error."""
    asked, left = [], list(outcomes)
    try:
        attempt = next(asking)
        while True:
            asked.append(attempt.url.host)
            attempt = asking.send(left.pop(0))
    except StopIteration as end:
        return asked, end.value
    except RequestError as error:
        return asked, error


@pytest.mark.parametrize(
    ("request_", "outcomes", "asked"),
    [
        (READ, [reply(200)], 1),
        (READ, [GONE, CUT, reply(404)], 3),
        (READ, [NOT_READY, UNKNOWN, reply(200)], 3),
        (WRITE, [GONE, NOT_READY, reply(204)], 3),
        (READ, [PROXY, NO_ACCOUNT, reply(200)], 3),
        (READ, [reply(500, "internal-error"), reply(200)], 2),
        (WRITE, [NO_ACCOUNT, reply(204)], 2),
        (WRITE._replace(may_repeat=True), [PROXY, reply(204)], 2),
        (WRITE, [reply(500)], 1),
        (WRITE, [UNKNOWN], 1),
        (WRITE._replace(may_repeat=True), [CUT, UNKNOWN, reply(204)], 3),
    ],
)
def test_the_next_node_is_asked_only_if_nothing_can_be_done_twice(request_, outcomes, asked):
    order = turn()
    found, answer = go(ask(order, request_, 1), *outcomes)
    assert found == ["n0", "n1", "n2"][:asked]
    assert answer is outcomes[-1]
    assert order.first.host == found[-1], "who answered is asked first"


@pytest.mark.parametrize("outcome", [CUT, SILENT, PROXY])
def test_a_write_that_may_have_been_done_ends_there_and_the_next_request_begins_elsewhere(outcome):
    order = turn()
    asked, error = go(ask(order, WRITE, 1), outcome)
    assert isinstance(error, NotReached)
    assert isinstance(error, NoNode) == (outcome is PROXY)
    assert asked == ["n0"]
    assert error.may_be_done
    assert "check before you retry it" in str(error)
    assert go(ask(order, READ, 1), reply(200))[0] == ["n1"]


def test_if_none_answers_every_reason_is_named():
    asked, error = go(ask(turn(), READ, 1), GONE, CUT, GONE)
    assert asked == ["n0", "n1", "n2"]
    assert str(error) == "no way there; it broke; no way there"
    assert go(ask(turn(), READ, 1), GONE, NOT_READY, GONE)[1] is NOT_READY


def test_what_can_be_done_in_part_goes_to_a_node_that_is_ready():
    batch = Request("POST", "/v1/batch", b"")
    asked, answer = go(ask(turn(), batch, 1), NOT_READY, reply(200), NOT_READY)
    assert asked == ["n0", "n1", "n1"]
    assert answer is NOT_READY
    assert go(ask(turn(1), batch, 1), reply(200))[0] == ["n0"]


def test_an_error_that_the_user_must_correct_is_raised_before_an_outage():
    assert go(ask(turn(), READ, 1), GONE, NO_ACCOUNT, GONE)[1] is NO_ACCOUNT


def test_a_read_leaves_a_silent_node_early_but_returns_to_it_with_the_full_time_out():
    asking = ask(turn(2), READ, 10)
    first = next(asking)
    assert (first.connect_s, first.request.is_answered_at_once) == (CONNECT_S, True)
    assert asking.send(SILENT).url.host == "n1"
    again = asking.send(GONE)
    assert (again.url.host, again.connect_s, again.request.is_answered_at_once) == ("n0", 10, False)
    with pytest.raises(NotReached):
        asking.send(SILENT)


@pytest.mark.parametrize("request_", [WRITE, Request("GET", "/v1/kv?count")])
def test_a_write_and_a_scan_get_the_full_time_out(request_):
    assert not next(ask(turn(), request_, 10)).request.is_answered_at_once


def test_a_node_that_timed_out_is_tried_last_for_a_while(monkeypatch):
    now_s = 0.0
    monkeypatch.setattr("time.monotonic", lambda: now_s)
    order = turn()
    go(ask(order, READ, 1), SILENT, GONE, reply(200))
    assert go(ask(order, READ, 1), GONE, GONE, GONE)[0] == ["n2", "n1", "n0"]
    now_s = AVOID_S
    assert not any(map(order.is_avoided, order.order()))


def test_a_named_increment_is_repeated_at_its_node_when_the_response_is_lost():
    asked, answer = go(ask(turn(), NAMED, 1), CUT, reply(200))
    assert (asked, answer.status) == (["n0", "n0"], 200)


def test_a_named_increment_stays_with_its_node_while_that_may_still_answer(monkeypatch):
    now_s = 0.0
    monkeypatch.setattr("time.monotonic", lambda: now_s)
    order = turn()
    for outcomes in ([SILENT], [SILENT], [PROXY]):
        asked, error = go(ask(order, NAMED, 1), *outcomes)
        assert (asked, error.may_be_done) == (["n0"], True)
        assert go(ask(order, READ, 1), reply(200))[0] == ["n1"], "other requests move on"
    assert go(ask(order, NAMED, 1), NOT_READY) == (["n0"], NOT_READY)
    assert go(ask(order, NAMED, 1), GONE, reply(200))[0] == ["n0", "n1"], "nothing listens there any more"
    now_s = PIN_S
    assert go(ask(order, NAMED, 1), reply(200))[0] == ["n1"]


def test_only_the_latest_named_increments_are_remembered():
    order = turn()
    requests = [NAMED._replace(headers={"Idempotency-Key": str(number)}) for number in range(PINS_MAX + 1)]
    for request in requests:
        order.pin(request, order.first)
    is_pinned = [order.pinned_node(request) is not None for request in requests]
    assert (is_pinned[0], is_pinned[-1]) == (False, True)
    assert PINS_MAX // 2 <= sum(is_pinned) <= PINS_MAX


@pytest.mark.parametrize(("size", "is_quick"), [(QUICK_BYTES_MAX, True), (QUICK_BYTES_MAX + 1, False)])
def test_a_large_repeatable_write_gets_the_full_time_out(size, is_quick):
    write = WRITE._replace(body=bytes(size), may_repeat=True)
    assert next(ask(turn(), write, 10)).request.is_answered_at_once == is_quick


# -- sessions


def headers(asking, outcome=None):
    attempt = next(asking) if outcome is None else asking.send(outcome)
    return attempt.request.session


def end(asking, outcome):
    with pytest.raises(StopIteration):
        asking.send(outcome)


def test_a_session_goes_along_and_requests_that_overlap_lose_nothing():
    session, order = Session(), turn()
    first = session.ask(order, WRITE, 1)
    assert headers(first) == "new"
    end(first, reply(204, session="s1"))
    one, other = session.ask(order, WRITE, 1), session.ask(order, WRITE, 1)
    assert headers(one) == headers(other) == "s1"
    end(one, reply(204, session="s2"))
    end(other, reply(204, session="s3"))
    last = session.ask(order, READ, 1)
    assert headers(last) == "s2, s3"
    end(last, reply(200, session="s4"))
    assert session.text == "s4"
    assert headers(Session(session.text).ask(order, READ, 1)) == "s4"


@pytest.mark.parametrize("request_", [READ, WRITE])
def test_failover_resumes_from_the_attempt_that_was_made_whatever_has_changed_since(request_):
    session, order = Session("s1"), turn()
    snapshot, urls = session.snapshot(), order.order()
    made = first_attempt(urls, request_.in_session(snapshot[0]), 10)
    go(session.ask(order, READ, 10), GONE, reply(200, session="s2"))  # another thread
    asking = session.ask(order, request_, 10, (snapshot, urls))
    assert next(asking) == made
    assert asking.send(GONE).url.host == "n1"
    end(asking, reply(200, session="s3"))
    assert session.text == "s2, s3"


def test_a_token_that_no_node_takes_begins_a_new_session():
    session, refusal = Session("s1, s2"), reply(400, "bad-token")
    asking = session.ask(turn(), READ, 1)
    assert headers(asking) == "s1, s2"
    assert headers(asking, refusal) == "s2", "an older node takes one at a time"
    assert headers(asking, refusal) == "new"
    end(asking, reply(200, session="s3"))
    assert session.text == "s3"


BEHIND = reply(503, "behind")


@pytest.mark.parametrize("request_", [READ, WRITE])
def test_a_session_that_no_reachable_node_can_serve_is_given_up_after_one_wait(request_, caplog):
    session, order = Session("s1"), turn()
    asking = session.ask(order, request_, 1)
    assert headers(asking) == headers(asking, GONE) == "s1"
    assert "max-wait=0" in asking.send(BEHIND).request.target, "only the first node may wait"
    assert "max-wait=0" in asking.send(BEHIND).request.target
    assert headers(asking, GONE) == "new"
    end(asking, reply(200, session="s2"))
    assert session.text == "s2"
    assert session.resume("s1").text == "", "a browser that brings the lost token does not wait again"
    go(session.resume("s3").ask(turn(1), READ, 1), BEHIND, reply(200))
    assert caplog.text.count("starts a new session") == 1


def test_concurrent_requests_wait_only_once_for_a_lost_session():
    session, order = Session("s1"), turn(1)
    answered, early, late = (session.ask(order, WRITE, 1) for _ in range(3))
    assert headers(answered) == headers(early) == "s1"
    end(answered, reply(204, session="s2"))  # the last response of the node that dies
    assert headers(late) == "s2"
    assert headers(early, BEHIND) == "new"
    end(early, reply(204, session="s3"))
    assert headers(late, BEHIND) == "s3", "the new session is kept"


def test_a_session_moves_to_the_node_that_has_its_writes():
    session = Session("s1")
    asked, _ = go(session.ask(turn(), READ, 1), BEHIND, BEHIND, reply(200), reply(200, session="s1"))
    assert (asked, session.text) == (["n0", "n1", "n2", "n2"], "s1")


def test_a_session_does_not_wait_again_for_a_node_that_timed_out():
    asked, answer = go(Session("s1").ask(turn(), READ, 1), SILENT, BEHIND, BEHIND, reply(200))
    assert (asked, answer.status) == (["n0", "n1", "n2", "n1"], 200)


@pytest.mark.long
def test_only_a_bounded_number_of_lost_tokens_is_remembered():
    session, order = Session(), turn(1)
    tokens = [f"s{number}" for number in range(LOST_TOKENS_MAX + 1)]
    for token in tokens:
        go(session.resume(token).ask(order, READ, 1), BEHIND, reply(200))
    remembered = [token for token in tokens if not session.resume(token).text]
    assert tokens[-1] in remembered
    assert len(remembered) <= LOST_TOKENS_MAX


def test_a_strict_session_is_never_given_up():
    session = Session("s1", is_strict=True)
    for one in (session, session.resume("s1")):
        assert go(one.ask(turn(2), READ, 1), BEHIND, GONE)[1] is BEHIND
        assert one.text == "s1"


def test_a_client_without_a_session_sends_none():
    session = Session(None)
    assert headers(session.ask(turn(), READ, 1)) == ""
    assert headers(session.resume("s1").ask(turn(), READ, 1)) == "s1"
