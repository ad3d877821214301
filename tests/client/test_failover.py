"""The failover and session state machines, driven by scripted outcomes instead of real nodes."""

import pytest

from kvgossip.client.errors import (
    AccessDeniedError,
    OutcomeUnknown,
    RequestError,
    UnexpectedResponseError,
    UnreachableError,
)
from kvgossip.client.http.connection_errors import ForeignResponse, TimedOut
from kvgossip.client.http.failover import (
    AVOID_DURATION_S,
    FAILOVER_TIMEOUT_S,
    PIN_DURATION_S,
    PINS_MAX,
    first_attempt,
    send_with_failover,
)
from kvgossip.client.http.request import QUICK_BYTES_MAX, Request
from kvgossip.client.http.session import ABANDONED_TOKENS_MAX, Session
from tests.client.failover_outcomes import (
    NOT_READY,
    READ,
    UNKNOWN,
    WRITE,
    finish,
    make_node_order,
    make_response,
)

UNREACHABLE, DISCONNECTED = UnreachableError("no way there"), UnreachableError("it broke", maybe_applied=True)
TIMED_OUT = TimedOut("no answer in time", maybe_applied=True)
PROXY = ForeignResponse("no node", maybe_applied=True, status=404)
NO_ACCOUNT = AccessDeniedError("who are you", status=401)
IDEMPOTENT_ADD = Request("POST", "/v1/kv/a?add=1", None, {"Idempotency-Key": "order-7"})


STALLED = make_response(503, "disk-stalled")


def run_attempts(attempts, *outcomes):
    """Feed outcomes to a failover generator. Return the hosts it tried, and its response or error."""
    tried, remaining = [], list(outcomes)
    try:
        attempt = next(attempts)
        while True:
            tried.append(attempt.url.host)
            attempt = attempts.send(remaining.pop(0))
    except StopIteration as stop:
        return tried, stop.value
    except RequestError as error:
        return tried, error


@pytest.mark.parametrize(
    ("request_", "outcomes", "attempt_count"),
    [
        (READ, [make_response(200)], 1),
        (READ, [UNREACHABLE, DISCONNECTED, make_response(404)], 3),
        (READ, [NOT_READY, UNKNOWN, make_response(200)], 3),
        (WRITE, [UNREACHABLE, NOT_READY, make_response(204)], 3),
        (READ, [PROXY, NO_ACCOUNT, make_response(200)], 3),
        (READ, [make_response(500, "internal-error"), make_response(200)], 2),
        (WRITE, [NO_ACCOUNT, make_response(204)], 2),
        (WRITE._replace(may_retry=True), [PROXY, make_response(204)], 2),
        (WRITE, [make_response(500)], 1),
        (WRITE, [STALLED, make_response(204)], 2),
        (IDEMPOTENT_ADD, [STALLED, make_response(200)], 2),
        (WRITE._replace(may_retry=True), [DISCONNECTED, UNKNOWN, make_response(204)], 3),
    ],
)
def test_failover_happens_only_if_a_retry_is_safe(request_, outcomes, attempt_count):
    order = make_node_order()
    tried, response = run_attempts(send_with_failover(order, request_, 1), *outcomes)
    assert tried == ["n0", "n1", "n2"][:attempt_count]
    assert response is outcomes[-1]
    assert order.first.host == tried[-1], "the node that responded is preferred"


@pytest.mark.parametrize("outcome", [DISCONNECTED, TIMED_OUT, PROXY])
def test_a_write_with_an_unknown_outcome_is_not_retried_and_the_next_request_uses_another_node(outcome):
    order = make_node_order()
    tried, error = run_attempts(send_with_failover(order, WRITE, 1), outcome)
    assert isinstance(error, UnreachableError)
    assert isinstance(error, UnexpectedResponseError) == (outcome is PROXY)
    assert tried == ["n0"]
    assert error.maybe_applied
    assert "check before" in str(error)
    assert run_attempts(send_with_failover(order, READ, 1), make_response(200))[0] == ["n1"]


def test_the_error_lists_every_failure_if_no_node_responds():
    tried, error = run_attempts(
        send_with_failover(make_node_order(), READ, 1), UNREACHABLE, DISCONNECTED, UNREACHABLE
    )
    assert tried == ["n0", "n1", "n2"]
    assert str(error) == "no way there; it broke; no way there"
    assert (
        run_attempts(send_with_failover(make_node_order(), READ, 1), UNREACHABLE, NOT_READY, UNREACHABLE)[1]
        is NOT_READY
    )


def test_a_batch_goes_only_to_a_node_that_passes_the_readiness_probe():
    batch = Request("POST", "/v1/batch", b"")
    tried, response = run_attempts(
        send_with_failover(make_node_order(), batch, 1), NOT_READY, make_response(200), NOT_READY
    )
    assert tried == ["n0", "n1", "n1"]
    assert response is NOT_READY
    assert run_attempts(send_with_failover(make_node_order(1), batch, 1), make_response(200))[0] == ["n0"]


def test_a_configuration_error_takes_precedence_over_an_outage():
    assert (
        run_attempts(send_with_failover(make_node_order(), READ, 1), UNREACHABLE, NO_ACCOUNT, UNREACHABLE)[1]
        is NO_ACCOUNT
    )


def test_a_read_fails_over_early_and_retries_a_slow_node_with_the_full_timeout():
    attempts = send_with_failover(make_node_order(2), READ, 10)
    first = next(attempts)
    assert (first.connect_timeout_s, first.request.fail_fast) == (FAILOVER_TIMEOUT_S, True)
    assert attempts.send(TIMED_OUT).url.host == "n1"
    retry = attempts.send(UNREACHABLE)
    assert (retry.url.host, retry.connect_timeout_s, retry.request.fail_fast) == ("n0", 10, False)
    with pytest.raises(UnreachableError):
        attempts.send(TIMED_OUT)


@pytest.mark.parametrize("request_", [WRITE, Request("GET", "/v1/kv?count")])
def test_a_write_and_a_scan_get_the_full_time_out(request_):
    assert not next(send_with_failover(make_node_order(), request_, 10)).request.fail_fast


def test_a_node_that_timed_out_is_tried_last_for_a_while(monkeypatch):
    now_s = 0.0
    monkeypatch.setattr("time.monotonic", lambda: now_s)
    order = make_node_order()
    run_attempts(send_with_failover(order, READ, 1), TIMED_OUT, UNREACHABLE, make_response(200))
    assert run_attempts(send_with_failover(order, READ, 1), UNREACHABLE, UNREACHABLE, UNREACHABLE)[0] == [
        "n2",
        "n1",
        "n0",
    ]
    now_s = AVOID_DURATION_S
    assert not any(map(order.is_avoided, order.order()))


def test_an_idempotent_increment_is_retried_on_the_same_node_when_the_response_is_lost():
    tried, response = run_attempts(
        send_with_failover(make_node_order(), IDEMPOTENT_ADD, 1), DISCONNECTED, make_response(200)
    )
    assert (tried, response.status) == (["n0", "n0"], 200)


def test_an_idempotent_increment_stays_pinned_while_its_node_may_be_alive(monkeypatch):
    now_s = 0.0
    monkeypatch.setattr("time.monotonic", lambda: now_s)
    order = make_node_order()
    for outcomes in ([TIMED_OUT], [TIMED_OUT], [PROXY]):
        tried, error = run_attempts(send_with_failover(order, IDEMPOTENT_ADD, 1), *outcomes)
        assert (tried, error.maybe_applied) == (["n0"], True)
        assert run_attempts(send_with_failover(order, READ, 1), make_response(200))[0] == ["n1"], (
            "other requests move on"
        )
    assert run_attempts(send_with_failover(order, IDEMPOTENT_ADD, 1), NOT_READY) == (["n0"], NOT_READY)
    assert run_attempts(send_with_failover(order, IDEMPOTENT_ADD, 1), UNREACHABLE, make_response(200))[0] == [
        "n0",
        "n1",
    ], "nothing listens there any more"
    now_s = PIN_DURATION_S
    tried, _ = run_attempts(send_with_failover(order, IDEMPOTENT_ADD, 1), TIMED_OUT, make_response(200))
    assert tried == ["n0", "n1"], "it does not respond to a probe either"
    assert run_attempts(send_with_failover(order, IDEMPOTENT_ADD, 1), make_response(200))[0] == ["n1"]


@pytest.mark.parametrize("request_", [WRITE, IDEMPOTENT_ADD])
def test_a_write_that_the_disk_did_not_confirm_is_not_resent_but_the_client_moves_on(request_):
    order = make_node_order()
    assert run_attempts(send_with_failover(order, request_, 1), UNKNOWN) == (["n0"], UNKNOWN)
    assert [url.host for url in order.order()] == ["n1", "n2", "n0"]


def test_an_unknown_outcome_is_not_hidden_by_the_rejection_of_the_next_node():
    attempts = send_with_failover(make_node_order(2), WRITE._replace(may_retry=True), 1)
    assert run_attempts(attempts, UNKNOWN, STALLED) == (["n0", "n1"], UNKNOWN)


@pytest.mark.parametrize("first_outcomes", [[UNKNOWN], [DISCONNECTED, UNKNOWN]])
def test_an_increment_never_leaves_the_node_on_whose_disk_it_may_be(monkeypatch, first_outcomes):
    now_s = 0.0
    monkeypatch.setattr("time.monotonic", lambda: now_s)
    order = make_node_order()
    run_attempts(send_with_failover(order, IDEMPOTENT_ADD, 1), *first_outcomes)
    for outcome in (UNKNOWN, STALLED, TIMED_OUT, UNREACHABLE, NOT_READY, make_response(503, "behind")):
        now_s += 10 * PIN_DURATION_S
        tried, result = run_attempts(send_with_failover(order, IDEMPOTENT_ADD, 1), outcome)
        assert (tried, result.maybe_applied) == (["n0"], True)
    assert run_attempts(send_with_failover(order, IDEMPOTENT_ADD, 1), make_response(200))[0] == ["n0"]
    assert order.find_pin(IDEMPOTENT_ADD) is None


def test_a_late_retry_of_an_increment_that_timed_out_stays_with_a_stalled_node(monkeypatch):
    now_s = 0.0
    monkeypatch.setattr("time.monotonic", lambda: now_s)
    order = make_node_order()
    run_attempts(send_with_failover(order, IDEMPOTENT_ADD, 1), TIMED_OUT)
    now_s = 10 * PIN_DURATION_S
    tried, error = run_attempts(send_with_failover(order, IDEMPOTENT_ADD, 1), STALLED, STALLED)
    assert (tried, type(error)) == (["n0", "n0"], OutcomeUnknown)


def test_the_number_of_pinned_increments_is_bounded():
    order = make_node_order()
    requests = [
        IDEMPOTENT_ADD._replace(headers={"Idempotency-Key": str(number)}) for number in range(PINS_MAX + 1)
    ]
    for request in requests:
        order.pin(request, order.first)
    is_pinned = [order.find_pin(request) is not None for request in requests]
    assert (is_pinned[0], is_pinned[-1]) == (False, True)
    assert PINS_MAX // 2 <= sum(is_pinned) <= PINS_MAX


@pytest.mark.parametrize(("size", "is_quick"), [(QUICK_BYTES_MAX, True), (QUICK_BYTES_MAX + 1, False)])
def test_a_large_repeatable_write_gets_the_full_time_out(size, is_quick):
    write = WRITE._replace(body=bytes(size), may_retry=True)
    assert next(send_with_failover(make_node_order(), write, 10)).request.fail_fast == is_quick


# -- sessions


def next_session_header(attempts, outcome=None):
    attempt = next(attempts) if outcome is None else attempts.send(outcome)
    return attempt.request.session


def test_tokens_from_concurrent_requests_are_all_kept_and_merged():
    session, order = Session(), make_node_order()
    first = session.send(order, WRITE, 1)
    assert next_session_header(first) == "new"
    finish(first, make_response(204, session="s1"))
    concurrent, other = session.send(order, WRITE, 1), session.send(order, WRITE, 1)
    assert next_session_header(concurrent) == next_session_header(other) == "s1"
    finish(concurrent, make_response(204, session="s2"))
    finish(other, make_response(204, session="s3"))
    last = session.send(order, READ, 1)
    assert next_session_header(last) == "s2, s3"
    finish(last, make_response(200, session="s4"))
    assert session.text == "s4"
    assert next_session_header(Session(session.text).send(order, READ, 1)) == "s4"


@pytest.mark.parametrize("request_", [READ, WRITE])
def test_failover_resumes_from_the_attempt_that_was_made_whatever_has_changed_since(request_):
    session, order = Session("s1"), make_node_order()
    snapshot, urls = session.snapshot(), order.order()
    initial = first_attempt(urls, request_.with_session(snapshot[0]), 10)
    run_attempts(
        session.send(order, READ, 10), UNREACHABLE, make_response(200, session="s2")
    )  # another thread
    attempts = session.send(order, request_, 10, (snapshot, urls))
    assert next(attempts) == initial
    assert attempts.send(UNREACHABLE).url.host == "n1"
    finish(attempts, make_response(200, session="s3"))
    assert session.text == "s2, s3"


def test_concurrent_reads_do_not_push_the_token_of_a_write_out():
    session, order = Session(), make_node_order()
    run_attempts(session.send(order, WRITE, 1), make_response(200, session="earlier"))
    write, *reads = [session.send(order, request, 1) for request in (WRITE, *[READ] * 20)]
    for attempts in (write, *reads):
        next(attempts)
    finish(write, make_response(200, session="written"))
    for number, attempts in enumerate(reads):
        finish(attempts, make_response(200, session=f"r{number}"))
    sent = next_session_header(session.send(order, READ, 1)).split(", ")
    assert sent == [*(f"r{number}" for number in range(5, 20)), "written"]


def test_a_rejected_token_starts_a_new_session():
    session, rejection = Session("s1, s2"), make_response(400, "bad-token")
    attempts = session.send(make_node_order(), READ, 1)
    assert next_session_header(attempts) == "s1, s2"
    assert next_session_header(attempts, rejection) == "s2", "only the other token may be foreign"
    assert next_session_header(attempts, rejection) == "new"
    finish(attempts, make_response(200, session="s3"))
    assert session.text == "s3"


BEHIND = make_response(503, "behind")


@pytest.mark.parametrize("request_", [READ, WRITE])
def test_a_session_that_no_reachable_node_can_serve_is_given_up_after_one_wait(request_, caplog):
    session, order = Session("s1"), make_node_order()
    attempts = session.send(order, request_, 1)
    assert next_session_header(attempts) == next_session_header(attempts, UNREACHABLE) == "s1"
    assert "max-wait=0" in attempts.send(BEHIND).request.target, "only the first node may wait"
    assert "max-wait=0" in attempts.send(BEHIND).request.target
    assert next_session_header(attempts, UNREACHABLE) == "new"
    finish(attempts, make_response(200, session="s2"))
    assert session.text == "s2"
    assert session.resume("s1").text == "", "a browser that brings the lost token does not wait again"
    run_attempts(session.resume("s3").send(make_node_order(1), READ, 1), BEHIND, make_response(200))
    assert caplog.text.count("new session") == 1


def test_concurrent_requests_wait_only_once_for_a_lost_session():
    session, order = Session("s1"), make_node_order(1)
    completed, early, late = (session.send(order, WRITE, 1) for _ in range(3))
    assert next_session_header(completed) == next_session_header(early) == "s1"
    finish(completed, make_response(204, session="s2"))  # the last response of the node that dies
    assert next_session_header(late) == "s2"
    assert next_session_header(early, BEHIND) == "new"
    finish(early, make_response(204, session="s3"))
    assert next_session_header(late, BEHIND) == "s3", "the new session is kept"


def test_a_session_moves_to_the_node_that_has_its_writes():
    session = Session("s1")
    tried, _ = run_attempts(
        session.send(make_node_order(), READ, 1),
        BEHIND,
        BEHIND,
        make_response(200),
        make_response(200, session="s1"),
    )
    assert (tried, session.text) == (["n0", "n1", "n2", "n2"], "s1")


def test_a_session_does_not_wait_again_for_a_node_that_timed_out():
    tried, response = run_attempts(
        Session("s1").send(make_node_order(), READ, 1), TIMED_OUT, BEHIND, BEHIND, make_response(200)
    )
    assert (tried, response.status) == (["n0", "n1", "n2", "n1"], 200)


@pytest.mark.slow
def test_only_a_bounded_number_of_lost_tokens_is_remembered():
    session, order = Session(), make_node_order(1)
    tokens = [f"s{number}" for number in range(ABANDONED_TOKENS_MAX + 1)]
    for token in tokens:
        run_attempts(session.resume(token).send(order, READ, 1), BEHIND, make_response(200))
    remembered = [token for token in tokens if not session.resume(token).text]
    assert tokens[-1] in remembered
    assert len(remembered) <= ABANDONED_TOKENS_MAX


def test_a_strict_session_is_never_given_up():
    session = Session("s1", is_strict=True)
    for strict in (session, session.resume("s1")):
        assert run_attempts(strict.send(make_node_order(2), READ, 1), BEHIND, UNREACHABLE)[1] is BEHIND
        assert strict.text == "s1"


def test_a_client_without_a_session_sends_none():
    session = Session(None)
    assert next_session_header(session.send(make_node_order(), READ, 1)) == ""
    assert next_session_header(session.resume("s1").send(make_node_order(), READ, 1)) == "s1"
