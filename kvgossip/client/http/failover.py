"""Failover: which node gets a request next. These are the rules of every client, without any I/O.

A read may go to every node. A write goes to the next node only if it certainly did not begin: no connection
was made, or the response says that nothing was stored. Otherwise it could be applied twice, and the second
time replace what somebody else has written meanwhile. A caller who does not mind says so
(``Request.may_repeat``). A response that is not a node's proves nothing, because a proxy may have passed the
request on before it failed.

While another node is left, a node gets only ``CONNECT_S`` to accept a connection and to answer a quick
request. If all others fail, it gets a second attempt with the full time-out, so a slow node still works.

An increment with an ``Idempotency-Key`` can be repeated safely, but only at a node that has heard of the
first attempt. While its outcome is unknown, it stays with the node that got it.

``ask`` is a generator. It yields each attempt, is sent the outcome, and returns the response. A GET or a PUT
always begins with ``first_attempt``, so a caller may make that one itself, and needs the generator only if it
fails.
"""

from collections.abc import Generator, Sequence
from typing import NamedTuple

from kvgossip.client.errors import NotReached, RequestError
from kvgossip.client.http.connection_errors import ForeignResponse, TimedOut
from kvgossip.client.http.node_order import NodeOrder
from kvgossip.client.http.request import Reply, Request
from kvgossip.client.nodes.node_url import NodeUrl

CONNECT_S = 2.0
"""How long a node may be silent while there is another one to ask. A node may wait 1 s for a session."""
_INCOMPLETE_LINE = b'"problem":{"type":"/problems/incomplete"'


class Attempt(NamedTuple):
    url: NodeUrl
    request: Request
    connect_s: float


Outcome = Reply | RequestError
Asking = Generator[Attempt, Outcome, Reply]


def ask(turn: NodeOrder, request: Request, timeout_s: float) -> Asking:
    """Send a request to one node after the other until one serves it. Raises ``RequestError`` if none does.

    A write that a node may apply in part goes to the first one that is ready, and then to no other. A node
    that is behind the request's session ends the search: ``Session`` decides what follows.
    """
    pinned = turn.pinned_node(request)
    if pinned is not None:
        outcome = yield from _ask_again(turn, Attempt(pinned, request, timeout_s))
        if isinstance(outcome, Reply):
            return outcome
        if outcome is not None:
            raise _unknown_outcome(outcome, request)
    if request.is_in_parts and not request.is_harmless and len(turn.order()) > 1:
        probe = Request("GET", "/readyz", must_be_from_node=request.must_be_from_node)
        ready = yield from ask(turn, probe, timeout_s)
        if ready.status != 200:
            return ready
    return (yield from ask_in_order(turn, turn.order(), request, timeout_s))


def first_attempt(urls: Sequence[NodeUrl], request: Request, timeout_s: float) -> Attempt:
    """Return the attempt at the first of ``urls``, which gets less time if there are others."""
    if len(urls) == 1:
        return Attempt(urls[0], request, timeout_s)
    hurried = request._replace(is_answered_at_once=True) if request.is_quick else request
    return Attempt(urls[0], hurried, min(CONNECT_S, timeout_s))


def ask_briefly(
    turn: NodeOrder, url: NodeUrl, request: Request, timeout_s: float
) -> Generator[Attempt, Outcome, Outcome]:
    """Send a request to one node, and wait no longer than ``CONNECT_S`` for it."""
    outcome = yield Attempt(url, request._replace(is_answered_at_once=True), min(CONNECT_S, timeout_s))
    if isinstance(outcome, TimedOut):
        turn.avoid(url)
    return outcome


def ask_in_order(turn: NodeOrder, urls: Sequence[NodeUrl], request: Request, timeout_s: float) -> Asking:
    """Like ``ask``, for a request that is not tied to a node, and with ``urls`` as the order of the nodes."""
    refusal: Reply | None = None
    errors: dict[NodeUrl, RequestError] = {}
    attempts = [first_attempt(urls[index:], request, timeout_s) for index in range(len(urls))]
    for attempt in attempts:  # grows by second attempts
        url = attempt.url
        outcome = yield attempt
        if isinstance(outcome, RequestError):
            _note_failure(turn, url, outcome)
            if isinstance(outcome, NotReached) and outcome.may_be_done and not request.is_harmless:
                return (yield from _settle(turn, attempt, outcome))
            if isinstance(outcome, TimedOut) and attempt.connect_s < timeout_s:
                attempts.append(Attempt(url, request, timeout_s))
            errors[url] = outcome
        elif _is_final(outcome, request):
            turn.begin_with(url)
            return outcome
        else:
            refusal = outcome
    if refusal is not None:
        return refusal
    raise _combine(list(errors.values()))


def _is_final(reply: Reply, request: Request) -> bool:
    """Whether another node must not get the request, or would answer the same."""
    if request.target == "/v1/batch" and request.is_harmless and _INCOMPLETE_LINE in reply.body:
        return False
    if reply.status == 503 and reply.problem == "incomplete":  # nothing was stored, not even a part
        return False
    if reply.status not in (500, 503) or reply.is_behind:
        return True
    return not request.is_harmless and (reply.has_begun or request.is_in_parts)


def _note_failure(turn: NodeOrder, url: NodeUrl, error: RequestError) -> None:
    if isinstance(error, TimedOut):
        turn.avoid(url)
    turn.pass_over(url)


def _settle(turn: NodeOrder, attempt: Attempt, error: NotReached) -> Asking:
    """Find out what became of a write whose response was lost, if that is safe. Else raise ``NotReached``."""
    request = attempt.request
    if request.idempotency_key is not None:
        turn.pin(request, attempt.url)
        if not isinstance(error, TimedOut) and request.parts is None:
            outcome = yield from _ask_again(turn, attempt)
            if isinstance(outcome, Reply) and outcome.status < 400:
                return outcome
    raise _unknown_outcome(error, request)


def _ask_again(turn: NodeOrder, attempt: Attempt) -> Generator[Attempt, Outcome, Reply | NotReached | None]:
    """Repeat a named increment at its node. None if nothing listens there, so that others may take over."""
    outcome = yield attempt
    if isinstance(outcome, Reply):
        if outcome.status < 400:
            turn.unpin(attempt.request)
        return outcome
    if not isinstance(outcome, NotReached):
        raise outcome
    _note_failure(turn, attempt.url, outcome)
    return outcome if outcome.may_be_done or isinstance(outcome, TimedOut) else None


def _unknown_outcome(error: NotReached, request: Request) -> NotReached:
    is_named = request.idempotency_key is not None
    remedy = "retry it with the same name" if is_named else "check before you retry it"
    kind = ForeignResponse if isinstance(error, ForeignResponse) else NotReached
    return kind(
        f"{error}; the write may have been applied, so {remedy}", may_be_done=True, status=error.status
    )


def _combine(errors: list[RequestError]) -> RequestError:
    """One error for all nodes. What the user must correct, such as a token, comes before an outage."""
    silent = [error for error in errors if isinstance(error, NotReached)]
    if len(silent) < len(errors):
        return next(error for error in errors if not isinstance(error, NotReached))
    foreign = [error for error in silent if isinstance(error, ForeignResponse)]
    return (ForeignResponse if foreign else NotReached)(
        "; ".join(map(str, silent)),
        may_be_done=any(error.may_be_done for error in silent),
        status=(foreign or silent)[-1].status,
    )
