"""The client's request and response types, and ``Call``, which pairs a request with its response parser."""

import json
from collections.abc import Callable, Iterable, Mapping
from typing import Any, Generic, NamedTuple, TypeVar

from kvgossip.client.errors import RejectedError, RequestError, rejection_error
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
    """A chunked request body, which is sent concurrently with reading the response."""
    is_streamed: bool = False
    """Whether the body of a 200 response is returned as a stream instead of being buffered."""
    fail_fast: bool = False
    """Whether the short connect timeout also applies while waiting for the response."""
    may_retry: bool = False
    """Whether the caller accepts that a write may be applied twice."""
    must_be_from_node: bool = False
    """Whether a success counts only if it shows that a node sent it, and not a proxy's error page."""
    operation: ClientOperation | None = None
    """The same request in the form that an embedded (in-process) node executes without HTTP."""
    session: str = ""
    """The value of ``Kv-Session``, or empty to send none."""
    wait_s: float = 0.0
    """How long the node may wait for its peers before it responds. This is added to the time-out."""

    def with_session(self, session: str) -> "Request":
        """Return a copy with ``session`` and ``must_be_from_node`` set.

        Building the tuple directly is several times faster than ``_replace``.
        """
        (
            method,
            target,
            body,
            headers,
            body_chunks,
            is_streamed,
            fail_fast,
            may_retry,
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
            may_retry,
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
        """Whether a healthy node responds immediately, and the request can be retried on another node.

        Failover gives such a request a short timeout while other nodes remain (``client/http/failover.py``).
        """
        if not self.is_retryable or self.body_chunks is not None or len(self.body or b"") > QUICK_BYTES_MAX:
            return False
        return self.target == "/v1/batch" or (self.target.startswith(_QUICK_PATHS) and not self.is_multi_key)

    @property
    def is_retryable(self) -> bool:
        """Whether the request may be sent again, even though a node may already have applied it."""
        return self.may_retry or self.method in ("GET", "HEAD")

    @property
    def is_multi_key(self) -> bool:
        """Whether this is a batch or a range delete, which may be partly applied even if it is rejected."""
        is_range = self.target.startswith(("/v1/kv?", "/v1/mv?"))
        if self.target.startswith(("/v1/set/", "/v1/map/")):
            is_range = "?" not in self.target  # else it names one member or field
        return self.target == "/v1/batch" or (self.method == "DELETE" and is_range)


class HttpResponse(NamedTuple):
    status: int
    headers: Headers
    body: bytes
    stream: Any = None
    """The reader of a streamed 200 response (``connection.Stream``). If it is set, ``body`` is empty."""

    @property
    def context(self) -> str | None:
        """The causal context of a multi-value key."""
        return self.headers.get("Kv-Context")

    @property
    def session(self) -> str | None:
        """The session token. NDJSON responses carry it in their last line, since it is not known earlier."""
        token = self.headers.get("Kv-Session")
        if token is not None:
            return token
        last_line = self.body[self.body.rfind(b"\n", 0, -1) + 1 :]
        return json.loads(last_line)["session"] if last_line.startswith(b'{"session":') else None

    @property
    def is_problem(self) -> bool:
        """Whether this is a node's problem document. Any other 4xx or 5xx response comes from a proxy."""
        has_problem_type = self.headers.media_type == PROBLEM_TYPE  # other servers use that type, too
        return has_problem_type and (not self.body or b'"/problems/' in self.body)

    @property
    def problem(self) -> str:
        """The problem type, such as ``not-found``, or an empty string if there is none."""
        try:
            return str(self.json().get("type", "")).removeprefix("/problems/") if self.is_problem else ""
        except (ValueError, RequestError):  # the response to a HEAD has no body
            return ""

    @property
    def detail(self) -> str:
        """The ``detail`` field of the problem document, or an empty string if there is none."""
        try:
            return str(self.json().get("detail", ""))
        except (ValueError, RequestError):
            return ""

    @property
    def is_behind(self) -> bool:
        """Whether the node rejected the request because it is missing writes from the request's session."""
        return self.status == 503 and self.problem == "behind"

    @property
    def maybe_applied(self) -> bool:
        """False if the node reports that it is unavailable and has certainly stored nothing."""
        return self.status != 503 or self.problem == "outcome-unknown"

    def json(self) -> dict[str, Any]:
        """Parse the body as a JSON object.

        Raises ``ValueError``, or ``RequestError`` for another JSON type.
        """
        document = json.loads(self.body)
        if not isinstance(document, dict):
            kind = type(document).__name__
            raise RequestError(f"the node returned a JSON {kind} where an object was expected")
        return document

    def error(self) -> RejectedError:
        """Build the exception for an error response, with a one-line message."""
        try:
            message = describe_problem(self.json())
            if self.problem == "unknown-path":
                message = "the node runs an older release that does not support this request; upgrade it"
        except (ValueError, KeyError, RequestError):
            message = f"the node sent an unexpected response (HTTP status {self.status})"
        return rejection_error(message, status=self.status, problem=self.problem)


class Call(NamedTuple, Generic[T]):
    """A request, and the functions that convert its response to the caller's result."""

    request: Request
    read: Callable[[HttpResponse], T]
    """Parses the HTTP response. Raises ``RequestError`` if the node rejected the request."""
    finish: Callable[[Any], T] | None = None
    """On an embedded node, converts the result of ``request.operation``. None if it needs no conversion."""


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
    """Format a problem document as ``title: detail``, omitting the title if the detail starts with it."""
    title, detail = str(problem["title"]), str(problem["detail"])
    return detail if detail.lower().startswith(title.lower()) else f"{title}: {detail}"
