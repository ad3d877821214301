"""The HTTP client of one-shot commands.

It shares its transport and its requests with ``kvgossip.Client``, but raises ``CommandError``.
"""

import json
import os
import time
import weakref
from collections.abc import Callable, Iterable, Iterator
from itertools import chain
from typing import Any, cast

from kvgossip.client.errors import RequestError, UnreachableError
from kvgossip.client.http.connection import Stream
from kvgossip.client.http.pool import ConnectionPool
from kvgossip.client.http.request import Call, ClientOperation, Request, build_request
from kvgossip.client.http.urls import RawText, target_of
from kvgossip.terminal.progress import PROGRESS
from kvgossip.tools.remote.nodes import Nodes
from kvgossip.tools.remote.reply import Reply, command_error, exit_code_of
lazy from kvgossip.client.replicas import ReplicaGoal

__all__ = ["Client", "ClientOperation", "Reply", "exit_code_of", "key_target", "raw"]


OVERLOAD_TRIES_MAX = 10


class Client:
    def __init__(self, url: str | Nodes) -> None:
        """Raises ``SettingError`` if a URL is invalid, which ``main`` reports as a usage error."""
        self._nodes = url if isinstance(url, Nodes) else Nodes(url)
        self.pool = ConnectionPool(
            self._nodes.node_order, timeout_s=self._nodes.timeout_s, credentials=self._nodes.credentials
        )
        weakref.finalize(self, self.pool.close)  # most commands drop their clients without closing them

    @property
    def url(self) -> str:
        """The URL of the node that responded last, for use in messages."""
        return self.pool.node_order.first.redacted

    def request(
        self, method: str, target: str, *, body: bytes | None = None, headers: dict[str, str] | None = None
    ) -> Reply:
        """Return the response, whatever its status. Raises ``CommandError`` if no node responds."""
        return self._send(Request(method, target, body, headers))

    def request_json(self, method: str, target: str) -> dict[str, Any]:
        """Return the JSON body of a 200 response. Raises ``CommandError`` otherwise."""
        return self.request(method, target).check(200).json()

    def read_status(self) -> dict[str, Any]:
        return self.request_json("GET", "/v1/status")

    def read_members(self) -> dict[str, Any]:
        return self.request_json("GET", "/v1/cluster/members")

    def read_account(self) -> dict[str, Any]:
        """Return the permissions of the command's account, and the node's number of Redis databases."""
        return self.request_json("GET", "/v1/account")

    def probe_readiness(self) -> Reply:
        return self.request("GET", "/readyz")

    def call[T](self, call: Call[T]) -> T:
        """Send a ``Call`` of the Python client, and return its result. Raises ``CommandError``.

        Unlike that client, a command never repeats a write whose outcome is unknown.
        """
        try:
            return call.read(self._send(call.request._replace(may_retry=False)))
        except RequestError as error:
            raise command_error(error) from None

    def perform(self, operation: ClientOperation) -> Reply:
        """Send an operation of the Python client on one key or element. Otherwise like ``request``.

        Names keep their original bytes, and the node validates them and the other arguments.
        """
        element = operation.element and cast(str, raw(operation.element))
        try:
            request = build_request(operation._replace(key=raw(operation.key), element=element))
        except RequestError as error:
            raise command_error(error) from None
        return self._send(request)

    def iterate(self, listing: Iterable[Call[list[Any]]]) -> Iterator[Any]:
        """Yield the items of a listing, holding one page at a time. Raises ``CommandError``."""
        return chain.from_iterable(map(self.call, listing))

    def post_stream(self, target: str, parts: Iterable[bytes], *, session: str = "") -> Iterator[bytes]:
        """Stream ``parts`` in a POST, and yield the lines of the 200 response as they arrive.

        The node responds while it is still receiving, and stops reading if its output is not consumed. A
        second thread therefore sends while the calling thread reads. With a ``session`` token, the last line
        has the next token. Raises ``CommandError``.
        """
        headers = {"Content-Type": "application/x-ndjson"}
        has_writes = is_accepted = False

        def record_writes(part: bytes) -> bytes:
            nonlocal has_writes
            if not has_writes and any(map(_is_write_operation, part.splitlines())):
                PROGRESS.begin_request()
                has_writes = True
            return part

        chunks = map(record_writes, parts)
        for line in self._stream_lines(
            Request("POST", target, headers=headers, body_chunks=chunks, is_streamed=True, session=session)
        ):
            if has_writes and not is_accepted and (b'"problem":' not in line or b'"stored":true' in line):
                PROGRESS.end_request(is_accepted=True)
                is_accepted = True
            yield line

    def get_stream(self, target: str, headers: dict[str, str] | None = None) -> Iterator[bytes]:
        """GET ``target``, and yield the lines of a 200 until the stream ends. Raises ``CommandError``."""
        return self._stream_lines(Request("GET", target, headers=headers, is_streamed=True))

    def reload_credentials(self) -> None:
        """Read the token file and the CA file again. If the token is unreadable, the old one stays in use."""
        self.pool.credentials.reload()
        self.pool.close()

    def download(self, target: str) -> Callable[[int], bytes]:
        """GET ``target``, and return a function that reads the body of the 200 response.

        The function returns fewer bytes than requested only at the end of the body. Both it and this method
        raise ``CommandError``.
        """
        stream = self._open_stream(Request("GET", target, is_streamed=True))

        def read(count: int) -> bytes:
            try:
                return stream.read(count)
            except UnreachableError:
                reason = "the connection was lost before the download completed; try again"
                raise command_error(UnreachableError(f"{self.url}: {reason}")) from None

        weakref.finalize(read, stream.close)
        return read

    def close(self) -> None:
        self.pool.close()

    def _send(self, request: Request) -> Reply:
        is_read = request.method in ("GET", "HEAD")
        replicas = self._nodes.read_replicas if is_read else self._nodes.write_replicas
        is_dry_run = "dry-run" in request.target.partition("?")[2].split("&")
        # ``post_stream`` records a streamed batch, because only its lines show whether it writes.
        is_recorded = not (is_read or is_dry_run) and request.body_chunks is None
        if is_recorded:
            PROGRESS.begin_request()
        try:
            if replicas is not None:
                reply = self._send_with_replicas(request, replicas)
            else:
                reply = Reply(*self.pool.send(request))
        except RequestError as error:
            if is_recorded and not getattr(error, "maybe_applied", False):
                PROGRESS.end_request(is_accepted=False)
            # Suggest other nodes only if it is safe to send the request again: it is idempotent, or no node
            # can have applied it.
            is_final = isinstance(error, UnreachableError) and (
                request.is_retryable or not error.maybe_applied
            )
            hint = self._nodes.untried_nodes_hint() if is_final else ""
            raise command_error(error, hint) from None
        if is_recorded:
            PROGRESS.end_request(is_accepted=reply.status < 300 or reply.lacks_copies)
        return reply

    def _send_with_replicas(self, request: Request, replicas: str) -> Reply:
        """Return a write that lacks its copies as a success, so that the command goes on."""
        from kvgossip.tools.remote.nodes import COPIES_WAIT_S

        goal = ReplicaGoal(replicas, min(COPIES_WAIT_S, self._nodes.timeout_s / 2))
        reply = Reply(*self.pool.send(goal.apply_to_request(request)))
        if not reply.lacks_copies:
            return reply
        count, _, member_count = reply.headers["Kv-Copies"].partition("/")
        text = "but not confirmed by any other node"
        if count:
            text = f"and confirmed by {count} of {member_count} nodes so far"
        self._nodes.unconfirmed_writes.append(f"{text}; {reply.missing}" if reply.missing else text)
        result = reply.json().get("result")
        body = b"" if result is None else json.dumps(result).encode() + b"\n"
        return reply._replace(status=200 if body else 204, body=body)

    def _open_stream(self, request: Request) -> Stream:
        reply = self._send(request)
        if reply.stream is None:
            raise reply.to_command_error()
        stream: Stream = reply.stream
        return stream

    def _stream_lines(self, request: Request) -> Iterator[bytes]:
        stream = self._open_stream(request)
        try:
            yield from stream
        except RequestError as error:
            raise command_error(error) from None


def retry_while_overloaded(send: Callable[[], Reply]) -> Reply:
    """Call ``send`` while the node responds with 503 and ``Retry-After``, and return the last response."""
    for _ in range(OVERLOAD_TRIES_MAX - 1):
        reply = send()
        if reply.status != 503 or "Retry-After" not in reply.headers:
            return reply
        time.sleep(float(reply.headers["Retry-After"]))
    return send()


def raw(text: str | bytes) -> RawText:
    """Wrap an argument or a file name so that its original bytes go into a URL, whatever their encoding."""
    return RawText(os.fsencode(text))


def key_target(kind: str, key: str | bytes) -> str:
    """Return the request target of a key. Raises ``CommandError`` if it cannot be part of a path."""
    try:
        return target_of(kind, raw(key))
    except RequestError as error:
        raise command_error(error) from None


def _is_write_operation(line: bytes) -> bool:
    try:
        operation = json.loads(line)
    except ValueError, RecursionError:  # the node rejects such a line
        return False
    return isinstance(operation, dict) and operation.get("op") != "get"
