"""A minimal sans-I/O client for etcd's gRPC API. Unlike h2load, it can use another key in every request.

It implements only as much of HTTP/2 as a short run of small calls needs. It does not decode response
headers: a call that fails has no response message, and ``count_successful_calls`` gives the number of calls
that etcd ended with the gRPC status OK. It also ignores the server's flow-control window, so the requests in
flight on one connection must stay well below the initial 64 KiB.

etcd has neither TTLs per key nor counters, so it gets the cheapest substitutes. Keys with a TTL share leases
that were granted in advance, unless they name their own. Renewals share one keep-alive stream per connection,
as in etcd's Go client. An increment is a put that returns the key's previous version, which is the number of
earlier puts.

Sources: RFC 9113 (HTTP/2), RFC 7541 (HPACK), and ``api/etcdserverpb/rpc.proto`` of etcd.
"""

import json
import re
from collections import deque
from collections.abc import Sequence
from struct import Struct
from urllib.request import urlopen
from zlib import crc32

from bench.comparison.clients import ResponseError
from bench.comparison.workload import TTL_S, Get, GrantLease, Increment, Listing, Miss, Put, Renew, Request

STREAMS = 8
"""gRPC clients multiplex their calls, which lets the server read and write several at once."""
SHARED_LEASES = range(1 << 20, (1 << 20) + 1_000)
"""There are many, because a put in etcd 3.4 gets slower with every key that its lease has."""

_PREFACE = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n"
_FRAME_HEAD = Struct(">IBI")
"""The payload length times 256 plus the frame type, the flags, and the stream."""
_DATA, _HEADERS, _RST_STREAM, _SETTINGS, _PING, _GOAWAY, _WINDOW_UPDATE = 0, 1, 3, 4, 6, 7, 8
_END_STREAM = _ACK = 1
_END_HEADERS = 4
_POST_HTTP = b"\x83\x86"
"""``:method: POST`` and ``:scheme: http`` in HPACK's static table."""
_STATIC_ENTRIES = 61
_SERIALIZABLE = b"\x38\x01"
"""Field 7 of ``RangeRequest``: read from the member's own state, without consulting the leader."""
_WITH_PREVIOUS = b"\x20\x01"
"""Field 4 of ``PutRequest``."""
_WINDOW = b"\x7f\0\0\0"
"""Our flow-control window for the connection and for each stream, which a short run does not use up."""
_INITIAL_WINDOW_SIZE = b"\0\4"
_LEASE_FIELD, _TTL_FIELD = 2, 3
"""Of ``LeaseKeepAliveResponse``."""
_CREATED_FIELD = 3
"""Of ``WatchResponse``."""
_KEY_VALUE_FIELD = 2
"""``RangeResponse.kvs`` and ``PutResponse.prev_kv``."""
_VERSION_FIELD = 4
_GRPC_PREFIX_BYTES = 5
_LENGTH_DELIMITED = 2
_SUCCESSES = re.compile(
    r'^grpc_server_(?:handled_total\{grpc_code="OK",[^}]*"etcdserverpb\.KV"'
    r'|msg_sent_total\{grpc_method="LeaseKeepAlive")[^}]*\} (\S+)$',
    re.MULTILINE,
)


class EtcdClient:
    def __init__(self, address: str, streams: int = STREAMS) -> None:
        self.streams = streams
        self._authority = address.encode()
        self._output = [
            _PREFACE,
            _frame(_SETTINGS, 0, 0, _INITIAL_WINDOW_SIZE + _WINDOW),
            _frame(_WINDOW_UPDATE, 0, 0, _WINDOW),
        ]
        self._input = b""
        self._stream = -1
        self._requests: dict[int, Request] = {}
        self._messages: dict[int, bytes] = {}
        self._indexed: list[tuple[bytes, bytes]] = []
        """HPACK's dynamic table, newest entry first."""
        self._open_stream: int | None = None
        """The stream of keep-alives or of a watch, which must never end."""
        self._renewals: deque[Renew] = deque()
        self._renewal_input = b""

    def send(self, request: Request) -> None:
        path, body = encode_call(request)
        if isinstance(request, Renew):
            self._renewals.append(request)
            self._send_streamed(path, body)
        else:
            stream = self._start_call(path)
            self._requests[stream] = request
            self._output.append(_frame(_DATA, _END_STREAM, stream, body))

    def receive(self, data: bytes) -> Sequence[Request]:
        data, offset = self._input + data, 0
        completed: list[Request] = []
        while offset + _FRAME_HEAD.size <= len(data):
            length_and_type, flags, stream = _FRAME_HEAD.unpack_from(data, offset)
            end = offset + _FRAME_HEAD.size + (length_and_type >> 8)
            if end > len(data):
                break
            kind, payload, offset = length_and_type & 0xFF, data[offset + _FRAME_HEAD.size : end], end
            if stream == self._open_stream:
                if kind == _RST_STREAM or flags & _END_STREAM:
                    raise ConnectionResetError(f"etcd ended stream {stream}: {payload!r}")
                if kind == _DATA:
                    completed += self._receive_streamed(payload)
            elif kind == _DATA:
                self._messages[stream] = self._messages.get(stream, b"") + payload
            elif kind == _HEADERS and flags & _END_STREAM:
                completed.append(self._complete(stream, payload))
            elif kind in (_SETTINGS, _PING) and not flags & _ACK:
                self._output.append(_frame(kind, _ACK, 0, payload if kind == _PING else b""))
            elif kind == _GOAWAY or (kind == _RST_STREAM and stream in self._requests):
                raise ConnectionResetError(f"etcd aborted stream {stream}: {payload!r}")
        self._input = data[offset:]
        return completed

    def take_output(self) -> bytes:
        output, self._output = self._output, []
        return b"".join(output)

    def _start_call(self, path: bytes) -> int:
        """Send the headers of a call, and return its stream."""
        self._stream += 2
        headers = (
            (b":path", path),
            (b":authority", self._authority),
            (b"content-type", b"application/grpc"),
            (b"te", b"trailers"),
        )
        block = _POST_HTTP + b"".join(map(self._encode_header, headers))
        self._output.append(_frame(_HEADERS, _END_HEADERS, self._stream, block))
        return self._stream

    def _send_streamed(self, path: bytes, body: bytes) -> None:
        if self._open_stream is None:
            self._open_stream = self._start_call(path)
        self._output.append(_frame(_DATA, 0, self._open_stream, body))

    def _receive_streamed(self, payload: bytes) -> Sequence[Request]:
        """Complete renewals in order. etcd reports an unknown lease only by a TTL of zero."""
        self._renewal_input += payload
        completed = []
        while (message := _first_message(self._renewal_input)) is not None:
            self._renewal_input = self._renewal_input[_GRPC_PREFIX_BYTES + len(message) :]
            renewal = self._renewals.popleft()
            integers, _ = _decode_fields(message)
            if integers.get(_LEASE_FIELD) != renewal.lease or integers.get(_TTL_FIELD) != TTL_S:
                raise ResponseError(renewal, message)
            completed.append(renewal)
        return completed

    def _complete(self, stream: int, trailers: bytes) -> Request:
        request, message = self._requests.pop(stream), self._messages.pop(stream, b"")
        if not message or (isinstance(request, Get) and request.expected not in message):
            raise ResponseError(request, message or trailers)
        if isinstance(request, Miss) and _version_in(message):
            raise ResponseError(request, message)
        if isinstance(request, Listing) and not request.matches(message):
            raise ResponseError(request, message)
        if isinstance(request, Increment):
            request.count = _version_in(message) + 1
        return request

    def _encode_header(self, header: tuple[bytes, bytes]) -> bytes:
        if header in self._indexed:
            return bytes([0x80 | _STATIC_ENTRIES + 1 + self._indexed.index(header)])
        self._indexed.insert(0, header)
        name, value = header
        return b"\x40%c%b%c%b" % (len(name), name, len(value), value)


class EtcdWatcher(EtcdClient):
    """Collects the changes under a prefix in ``events``, without decoding them."""

    def __init__(self, address: str, prefix: bytes) -> None:
        super().__init__(address)
        self.events = b""
        self._send_streamed(b"/etcdserverpb.Watch/Watch", _with_length(_field(1, _encode_range(prefix))))

    @property
    def is_ready(self) -> bool:
        integers, _ = _decode_fields(_first_message(self.events) or b"")
        return _CREATED_FIELD in integers

    def _receive_streamed(self, payload: bytes) -> Sequence[Request]:
        self.events += payload
        return ()


def encode_call(request: Request) -> tuple[bytes, bytes]:
    """Return the path and the body of the gRPC call."""
    if isinstance(request, (Get, Miss)):
        method, message = b"KV/Range", _field(1, request.key) + _SERIALIZABLE
    elif isinstance(request, Put):
        method, message = b"KV/Put", _encode_put(request)
    elif isinstance(request, Increment):
        method, message = b"KV/Put", _encode_put(Put(request.key, b"", has_ttl=True)) + _WITH_PREVIOUS
    elif isinstance(request, Listing):
        method, message = b"KV/Range", _encode_range(request.prefix) + _SERIALIZABLE
    elif isinstance(request, Renew):
        method, message = b"Lease/LeaseKeepAlive", _integer_field(1, request.lease)
    elif isinstance(request, GrantLease):
        method, message = b"Lease/LeaseGrant", _integer_field(1, TTL_S) + _integer_field(2, request.lease)
    else:  # TxnRequest.success, a list of RequestOp.request_put
        method, message = b"KV/Txn", b"".join(_field(2, _field(2, _encode_put(put))) for put in request.puts)
    return b"/etcdserverpb." + method, _with_length(message)


def count_successful_calls(addresses: Sequence[str]) -> int:
    """Sum the members' metrics of key-value calls with the gRPC status OK, and of keep-alive responses."""
    count = 0
    for address in addresses:
        with urlopen(f"http://{address}/metrics", timeout=10.0) as response:
            count += sum(int(float(number)) for number in _SUCCESSES.findall(response.read().decode()))
    return count


def read_revision(address: str) -> str:
    """Return the latest revision that this member has applied."""
    with urlopen(f"http://{address}/v3/maintenance/status", b"{}", timeout=10.0) as response:
        return str(json.load(response)["header"]["revision"])


def _with_length(message: bytes) -> bytes:
    return b"\0" + len(message).to_bytes(4) + message


def _first_message(data: bytes) -> bytes | None:
    """Return the first message of a gRPC stream, or None if it is incomplete."""
    end = _GRPC_PREFIX_BYTES + int.from_bytes(data[1:_GRPC_PREFIX_BYTES])
    return data[_GRPC_PREFIX_BYTES:end] if len(data) >= end else None


def _version_in(response: bytes) -> int:
    """Return the version of the key in a response, or 0 if it has no key."""
    _, messages = _decode_fields(response[_GRPC_PREFIX_BYTES:])
    integers, _ = _decode_fields(messages.get(_KEY_VALUE_FIELD, b""))
    return integers.get(_VERSION_FIELD, 0)


def _decode_fields(message: bytes) -> tuple[dict[int, int], dict[int, bytes]]:
    """Return the integer fields and the length-delimited fields of a protobuf message, by number."""
    integers, strings, offset = {}, {}, 0
    while offset < len(message):
        number, wire_type = divmod(message[offset], 8)
        integer, offset = _decode_varint(message, offset + 1)
        if wire_type == _LENGTH_DELIMITED:
            strings[number] = message[offset : offset + integer]
            offset += integer
        else:
            integers[number] = integer
    return integers, strings


def _decode_varint(data: bytes, offset: int) -> tuple[int, int]:
    """Return the integer at ``offset``, and the offset after it."""
    integer = shift = 0
    while data[offset] & 0x80:
        integer |= (data[offset] & 0x7F) << shift
        offset, shift = offset + 1, shift + 7
    return integer | data[offset] << shift, offset + 1


def _encode_put(put: Put) -> bytes:
    message = _field(1, put.key) + _field(2, put.value)
    if put.has_ttl:
        message += _integer_field(3, put.lease or SHARED_LEASES[crc32(put.key) % len(SHARED_LEASES)])
    return message


def _encode_range(prefix: bytes) -> bytes:
    return _field(1, prefix) + _field(2, prefix[:-1] + bytes([prefix[-1] + 1]))


def _integer_field(number: int, integer: int) -> bytes:
    encoded = [number << 3]
    while integer >= 0x80:
        encoded.append(0x80 | integer & 0x7F)
        integer >>= 7
    return bytes([*encoded, integer])


def _field(number: int, data: bytes) -> bytes:
    """A length-delimited protobuf field of less than 16 KiB."""
    size = len(data)
    length = [size] if size < 0x80 else [0x80 | size & 0x7F, size >> 7]
    return bytes([number << 3 | _LENGTH_DELIMITED, *length]) + data


def _frame(kind: int, flags: int, stream: int, payload: bytes) -> bytes:
    return _FRAME_HEAD.pack(len(payload) << 8 | kind, flags, stream) + payload
