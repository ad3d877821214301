"""A request to a node, its response, and a call: a request together with what its response means."""

import json
from collections.abc import Callable, Iterable, Mapping
from typing import Any, Generic, NamedTuple, TypeVar

from kvgossip.client.errors import Refused, RequestError, rejection_error
from kvgossip.client.http.headers import Headers
from kvgossip.client.http.operation import ClientOperation

T = TypeVar("T")
PROBLEM_TYPE = "application/problem+json"
QUICK_BYTES_MAX = 64 << 10
_QUICK_PATHS = ("/v1/kv/", "/v1/mv/", "/v1/set/", "/v1/map/", "/readyz")


class Request(NamedTuple):
    method: str
    target: str
    """Path and query, as they are sent."""
    body: bytes | None = None
    headers: Mapping[str, str] | None = None
    body_chunks: Iterable[bytes] | None = None
    """A body that is sent while the answer comes."""
    is_streamed: bool = False
    """Whether the body of a 200 is left to be read as it comes."""
    fail_fast: bool = False
    """Whether a node that says nothing for as long as a connection may take is passed over."""
    may_repeat: bool = False
    """Whether a write may be done twice."""
    must_be_from_node: bool = False
    """Whether a success counts only if it shows that a node sent it, and not a proxy's error page."""
    operation: ClientOperation | None = None
    session: str = ""
    """The value of ``Kv-Session``, or empty to send none."""
    wait_s: float = 0.0
    """How long the node may wait for its peers before it responds. This is added to the time-out."""

    def with_session(self, session: str) -> "Request":
        """Return the request as a Python client sends it. This is several times faster than ``_replace``."""
        (
            method,
            target,
            body,
            headers,
            body_chunks,
            is_streamed,
            fail_fast,
            may_repeat,
            _,
            operation,
            _,
            wait_s,
        ) = self
        fields = (
            method,
            target,
            body,
            headers,
            body_chunks,
            is_streamed,
            fail_fast,
            may_repeat,
            True,
            operation,
            session,
            wait_s,
        )
        return tuple.__new__(Request, fields)

    @property
    def idempotency_key(self) -> str | None:
        return None if self.headers is None else self.headers.get("Idempotency-Key")

    @property
    def is_quick(self) -> bool:
        """Whether a healthy node answers it at once, and another node may get it instead."""
        if not self.is_retryable or self.body_chunks is not None or len(self.body or b"") > QUICK_BYTES_MAX:
            return False
        return self.target == "/v1/batch" or (
            self.target.startswith(_QUICK_PATHS) and not self.may_apply_partially
        )

    @property
    def is_retryable(self) -> bool:
        """Whether it may be sent again, although a node may have done it."""
        return self.may_repeat or self.method in ("GET", "HEAD")

    @property
    def may_apply_partially(self) -> bool:
        """Whether a node that refuses it may have done a part: of a batch, or of a delete by prefix."""
        is_multi_key = self.target.startswith(("/v1/kv?", "/v1/mv?"))
        if self.target.startswith(("/v1/set/", "/v1/map/")):
            is_multi_key = "?" not in self.target  # else it names one member or field
        return self.target == "/v1/batch" or (self.method == "DELETE" and is_multi_key)


class HttpResponse(NamedTuple):
    status: int
    headers: Headers
    body: bytes
    stream: Any = None
    """What reads the body of a 200 as it comes (``connection.Stream``); ``body`` is then empty."""

    @property
    def context(self) -> str | None:
        return self.headers.get("Kv-Context")

    @property
    def session(self) -> str | None:
        """Its token. JSON lines end with it, because a long answer knows it only then."""
        token = self.headers.get("Kv-Session")
        if token is not None:
            return token
        last_line = self.body[self.body.rfind(b"\n", 0, -1) + 1 :]
        return json.loads(last_line)["session"] if last_line.startswith(b'{"session":') else None

    @property
    def is_problem(self) -> bool:
        """Whether a node refused the request. Else a 4xx or 5xx comes from something in front of it."""
        has_problem_type = self.headers.media_type == PROBLEM_TYPE  # other servers use that type, too
        return has_problem_type and (not self.body or b'"/problems/' in self.body)

    @property
    def problem(self) -> str:
        """The name of the cause, such as ``not-found``; empty if there is none."""
        try:
            return str(self.json().get("type", "")).removeprefix("/problems/") if self.is_problem else ""
        except (ValueError, RequestError):  # the answer to a HEAD has no body
            return ""

    @property
    def detail(self) -> str:
        """What the node says was wrong, without the kind of problem; empty if it says nothing."""
        try:
            return str(self.json().get("detail", ""))
        except (ValueError, RequestError):
            return ""

    @property
    def is_behind(self) -> bool:
        """Whether the node lacks writes of the request's session, and has done nothing."""
        return self.status == 503 and self.problem == "behind"

    @property
    def may_be_applied(self) -> bool:
        """False if the node says that it cannot serve now, and has certainly stored nothing."""
        return self.status != 503 or self.problem == "outcome-unknown"

    def json(self) -> dict[str, Any]:
        """Raises ``ValueError``, or ``RequestError`` for another JSON than an object."""
        document = json.loads(self.body)
        if not isinstance(document, dict):
            kind = type(document).__name__
            raise RequestError(f"the node returned a JSON {kind} where an object was expected")
        return document

    def error(self) -> Refused:
        """What the node says was wrong, in one line."""
        try:
            message = describe_problem(self.json())
            if self.problem == "unknown-path":
                message = "the node runs an older release that does not support this request; upgrade it"
        except (ValueError, KeyError, RequestError):
            message = f"the node sent an unexpected response (HTTP status {self.status})"
        return rejection_error(message, status=self.status, problem=self.problem)


class Call(NamedTuple, Generic[T]):
    request: Request
    read: Callable[[HttpResponse], T]
    """Raises ``RequestError`` if the node refused it."""
    finish: Callable[[Any], T] | None = None
    """Turns the result of the request's ``operation`` into that of the call, if they differ."""


def integer_call(request: Request, field: str) -> Call[int]:
    """Return a call whose result is one integer field of the JSON response."""

    def read(response: HttpResponse) -> int:
        expect_status(response, 200)
        return int(response.json()[field])

    return Call(request, read)


def expect_status(response: HttpResponse, *statuses: int) -> None:
    if response.status not in statuses:
        raise response.error()


def describe_problem(problem: Mapping[str, object]) -> str:
    """Title and detail, unless the detail says all."""
    title, detail = str(problem["title"]), str(problem["detail"])
    return detail if detail.lower().startswith(title.lower()) else f"{title}: {detail}"
