"""Minimal sans-I/O clients for kvgossip, Consul and Redis, one object for each connection.

Each checks every response, and does little else, so that the server remains the bottleneck.
"""

import json
from base64 import b64encode
from collections import deque
from collections.abc import Sequence
from typing import Protocol

from bench.comparison.workload import TTL_S, Get, Increment, Listing, Miss, Put, PutMany, Renew, Request
from bench.harness.proxy_headers import next_proxy_headers

_CONTENT_LENGTH = b"\r\nContent-Length: "
_TTL_QUERY = b"?ttl=%d" % TTL_S
_MAJORITY_PARAMETERS = b"copies=majority&max-wait=15"
_READS = (Get, Miss)
_WRITE_STATUSES = (b"200", b"201", b"204")


class ResponseError(RuntimeError):
    """A request failed, or a read returned the wrong value."""

    def __init__(self, request: Request, response: bytes) -> None:
        super().__init__(f"{request!r:.80}… got the response {response[:400]!r}")


class Client(Protocol):
    streams: int
    """How many requests one connection carries at a time."""

    def send(self, request: Request) -> None: ...

    def receive(self, data: bytes) -> Sequence[Request]:
        """Return the requests that ``data`` completes. Raises ``ResponseError``."""

    def take_output(self) -> bytes: ...


class _HttpClient:
    """Each request has a proxy's headers, and waits for the previous response."""

    streams = 1
    _request: Request
    _output = b""
    _input = b""
    _put_query, _put_ttl_query = b"", _TTL_QUERY

    def __init__(self, address: str, get_query: bytes = b"", headers: bytes | None = None) -> None:
        headers = b"Host: %b\r\n" % address.encode() if headers is None else headers
        self._headers = headers
        self._after_get_key = b"%b HTTP/1.1\r\n%b" % (get_query, headers)

    def send(self, request: Request) -> None:
        self._request = request
        if isinstance(request, _READS):
            self._output = b"GET /v1/kv/%b%b%b\r\n" % (request.key, self._after_get_key, next_proxy_headers())
        elif isinstance(request, Put):
            query = self._put_ttl_query if request.has_ttl else self._put_query
            self._output = self._encode_put(b"/v1/kv/" + request.key + query, request.value)
        elif isinstance(request, (Increment, Renew)):
            add = b"&add=1" if isinstance(request, Increment) else b""
            target = b"/v1/kv/%b%b%b" % (request.key, _TTL_QUERY, add)
            headers = self._headers + next_proxy_headers()
            self._output = b"POST %b HTTP/1.1\r\n%bContent-Length: 0\r\n\r\n" % (target, headers)
        elif isinstance(request, Listing):
            self._output = self._encode_get(b"/v1/kv?prefix=%b&values&limit=1000" % request.prefix)
        elif isinstance(request, PutMany):
            self._output = self._encode_batch(request.puts)
        else:
            raise TypeError("only etcd has leases")

    def receive(self, data: bytes) -> Sequence[Request]:
        data, request = self._input + data, self._request
        head, separator, body = data.partition(b"\r\n\r\n")
        if not separator or not _is_complete(head, body):
            self._input = data
            return ()
        self._input = b""
        status = head[9:12]
        if isinstance(request, Get):
            is_expected = status == b"200" and body.startswith(request.expected)
        elif isinstance(request, Miss):
            is_expected = status == b"404"
        elif isinstance(request, Listing):
            is_expected = status == b"200" and request.matches(body)
        else:
            is_expected = status in _WRITE_STATUSES
            if is_expected and isinstance(request, Increment):
                request.count = int(body)
        if not is_expected:
            raise ResponseError(request, data)
        return (request,)

    def take_output(self) -> bytes:
        output, self._output = self._output, b""
        return output

    def _encode_get(self, target: bytes) -> bytes:
        return b"GET %b HTTP/1.1\r\n%b%b\r\n" % (target, self._headers, next_proxy_headers())

    def _encode_put(self, target: bytes, body: bytes) -> bytes:
        headers = self._headers + next_proxy_headers()
        return b"PUT %b HTTP/1.1\r\n%bContent-Length: %d\r\n\r\n%b" % (target, headers, len(body), body)

    def _encode_batch(self, puts: list[Put]) -> bytes:
        raise TypeError(f"{type(self).__name__} sends one key per request")


class KvgossipClient(_HttpClient):
    def __init__(
        self, address: str, headers: bytes | None = None, *, waits_for_majority: bool = False
    ) -> None:
        """``headers`` replaces ``Host``, and precedes the proxy's headers. Each line ends with CRLF."""
        super().__init__(address, headers=headers)
        if waits_for_majority:
            self._put_query = b"?" + _MAJORITY_PARAMETERS
            self._put_ttl_query += b"&" + _MAJORITY_PARAMETERS


class KvgossipWatcher(_HttpClient):
    """Collects the changes under a prefix in ``events``, without decoding them."""

    def __init__(self, address: str, prefix: bytes) -> None:
        super().__init__(address)
        self.events = b""
        self._output = self._encode_get(b"/v1/kv?watch&only-new&prefix=" + prefix)

    @property
    def is_ready(self) -> bool:
        return b'"present"' in self.events

    def receive(self, data: bytes) -> Sequence[Request]:
        self.events += data
        if not b"200".startswith(self.events[9:12]):
            raise RuntimeError(f"a watch got the response {self.events[:400]!r}")
        return ()


class ConsulClient(_HttpClient):
    """Uses Consul's cheapest reads: from the local server's state, and without the JSON envelope."""

    def __init__(self, address: str) -> None:
        super().__init__(address, get_query=b"?stale&raw")

    def _encode_batch(self, puts: list[Put]) -> bytes:
        operations = [
            {"KV": {"Verb": "set", "Key": put.key.decode(), "Value": b64encode(put.value).decode()}}
            for put in puts
        ]
        return self._encode_put(b"/v1/txn", json.dumps(operations).encode())


class RedisClient:
    def __init__(self, address: str, streams: int = 1) -> None:
        """``streams`` is the pipeline depth. RESP does not name the server, so ``address`` is unused."""
        self.streams = streams
        self._requests: deque[Request] = deque()
        self._output = self._input = b""

    def send(self, request: Request) -> None:
        self._requests.append(request)
        if isinstance(request, _READS):
            self._output += b"*2\r\n$3\r\nGET\r\n$%d\r\n%b\r\n" % (len(request.key), request.key)
        elif isinstance(request, Put) and request.has_ttl:
            self._output += encode_command(b"SET", request.key, request.value, b"EX", b"%d" % TTL_S)
        elif isinstance(request, Put):
            self._output += b"*3\r\n$3\r\nSET\r\n" + _encode_pair(request)
        elif not isinstance(request, PutMany):
            raise TypeError(f"a RedisClient cannot send {type(request).__name__}")
        else:
            pairs = b"".join(map(_encode_pair, request.puts))
            self._output += b"*%d\r\n$4\r\nMSET\r\n%b" % (1 + 2 * len(request.puts), pairs)

    def receive(self, data: bytes) -> Sequence[Request]:
        data, completed = self._input + data, []
        while data:
            line, separator, body = data.partition(b"\r\n")
            length = int(line[1:]) if separator and line[:1] == b"$" else -1
            if not separator or (length >= 0 and len(body) < length + 2):
                break
            request = self._requests.popleft()
            if isinstance(request, Get):
                is_expected = length >= len(request.expected) and body.startswith(request.expected)
            else:
                is_expected = line == (b"$-1" if isinstance(request, Miss) else b"+OK")
            if not is_expected:
                raise ResponseError(request, data)
            completed.append(request)
            data = body if length < 0 else body[length + 2 :]
        self._input = data
        return completed

    def take_output(self) -> bytes:
        output, self._output = self._output, b""
        return output


def encode_command(*words: bytes) -> bytes:
    return b"*%d\r\n" % len(words) + b"".join([b"$%d\r\n%b\r\n" % (len(word), word) for word in words])


def _is_complete(head: bytes, body: bytes) -> bool:
    _, has_length, rest = head.partition(_CONTENT_LENGTH)
    if has_length:
        return len(body) >= int(rest.partition(b"\r")[0])
    return b"\r\nTransfer-Encoding: chunked" not in head or body.endswith(b"0\r\n\r\n")


def _encode_pair(put: Put) -> bytes:
    return b"$%d\r\n%b\r\n$%d\r\n%b\r\n" % (len(put.key), put.key, len(put.value), put.value)
