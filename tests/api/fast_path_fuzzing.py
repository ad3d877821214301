"""Differential fuzzing of the fast path against the router, over in-memory connections.

    python -m tests.api.fast_path_fuzzing --seconds 1200              run by ``make fuzz-paths``
    python -m tests.api.fast_path_fuzzing --rng-seed 7 --rounds 90    replays a failure

A stream is a sequence of simple, unusual or corrupted requests from one client, split at arbitrary offsets.
It is sent to two nodes. One keeps its caches warm from stream to stream, and the other parses and routes
every request. Their responses must be identical after timestamps, versions, tokens and replica IDs are
numbered in order of appearance, and their expiry times must nearly agree. So must their final values. The
nodes must also close the same connections and count the same requests. Every other stream goes to a pair of
nodes with accounts and CORS.

In a request, ``<NAME>`` stands for that header's value in the node's latest response that had it.
"""

import argparse
import asyncio
import re
import time
from collections import Counter
from random import Random
from typing import Any

from kvgossip.api.http.request import Request
from kvgossip.api.http_server.interfaces import FastPathResponder
from kvgossip.api.server import Connections
from kvgossip.config import VALUE_BYTES_MAX, Tuning
from kvgossip.model.crdt.entry import live_values
from kvgossip.model.crdt.value import Value
from kvgossip.model.ids import Key, Kind, make_key
from kvgossip.runtime.node import Node
from tests.api.fake_authenticator import trusting_node
from tests.api.server import memory_node

IDLE_ITERATIONS = 12
"""A node counts as idle after this many event loop iterations without output or pending writes."""
REQUESTS_MAX = 6
EXPIRY_TOLERANCE_MS = 600_000
"""The nodes run a stream one after the other. The TTLs in the requests differ by more than this."""
NO_GC = Tuning(frontier_interval_ms=10**10)
"""Two nodes would collect their tombstones at different points of a stream."""
_WRITE_IDENTIFIERS = re.compile(
    rb"\b(?:[0-9a-f]{16}){1,2}\b|(?<=Kv-Stamp: )[\d.]+|(?<=\"stamp\": \")[\d.]+"
    rb"|(?<=Kv-Context: )[\w-]+|(?<=Kv-Session: )[\w=-]+|(?<=kv-session=)[\w=-]+"
)
_EXPIRY_TIME = re.compile(rb"(?<=Kv-Expires: )\d+|(?<=\"expires_ms\": )\d+")
"""These cannot be numbered, because two touches fall into the same millisecond on only one of the nodes."""
_ECHOED = re.compile(rb"\r\n(ETag|Kv-Context|Kv-Session): ([^\r]+)")
DATE = re.compile(rb"Date: [^\r]+")


class FakeTransport(asyncio.Transport):
    """An in-memory transport that collects the output of a connection."""

    def __init__(self) -> None:
        super().__init__({"peername": ("127.0.0.1", 50_000), "sockname": ("127.0.0.1", 7700)})
        self.output = bytearray()
        self.is_closed = False

    def write(self, data: Any) -> None:
        assert not self.is_closed
        self.output += data

    def close(self) -> None:
        self.is_closed = True

    abort = write_eof = close

    def can_write_eof(self) -> bool:
        return True

    def get_write_buffer_size(self) -> int:
        return 0

    def set_write_buffer_limits(self, high: int | None = None, low: int | None = None) -> None: ...

    def is_closing(self) -> bool:
        return self.is_closed

    def is_reading(self) -> bool:
        return True

    def pause_reading(self) -> None: ...

    def resume_reading(self) -> None: ...


class FuzzTarget:
    """A node, with one connection to it at a time."""

    def __init__(self, *, has_fast_path: bool, has_accounts: bool) -> None:
        self.node = (
            trusting_node(allow_host=("n",), allow_origin=("http://app",), tuning=NO_GC)
            if has_accounts
            else memory_node(tuning=NO_GC)
        )
        self.fast_path_count = 0
        self.expiry_times: list[int] = []
        """Those in the responses to the last stream."""
        self._has_fast_path = has_fast_path
        self._echoed: dict[bytes, bytes] = {}

    async def start(self) -> None:
        await self.node.start()
        self._connections = Connections(self.node)
        if not self._has_fast_path:
            self._connections.head_cache.find = lambda block: None
        fast_path = self._connections.fast_path
        begin = fast_path.begin

        def begin_and_count(request: Request, responder: FastPathResponder) -> bool:
            is_fast = self._has_fast_path and begin(request, responder)
            self.fast_path_count += is_fast
            return is_fast

        fast_path.begin = begin_and_count  # type: ignore[method-assign]

    async def run_stream(self, pieces: list[tuple[bytes, bool]]) -> tuple[bytes, bool]:
        """Send a stream, and return the normalized output and whether the connection was closed.

        The flag of each piece says whether to wait until the node is idle afterward. An empty piece is EOF.
        """
        transport, connection = FakeTransport(), self._connections()
        connection.connection_made(transport)
        await self._settle(transport)
        for piece, settles in pieces:
            if transport.is_closed:
                break
            if piece:
                connection.data_received(self._fill_in(piece))
            elif not connection.eof_received():
                transport.close()
            if settles:
                await self._settle(transport)
                self._echoed.update(_ECHOED.findall(bytes(transport.output)))
        await self._settle(transport)
        is_closed = transport.is_closed
        connection.connection_lost(None)
        self.expiry_times = [int(time_ms) for time_ms in _EXPIRY_TIME.findall(transport.output)]
        return _normalize(bytes(transport.output)), is_closed

    def _fill_in(self, piece: bytes) -> bytes:
        return re.sub(rb"(?<=: )<([\w-]+)>(?=\r)", lambda match: self._echoed.get(match[1], match[0]), piece)

    async def _settle(self, transport: FakeTransport) -> None:
        quiet, output_size = 0, 0
        while quiet < IDLE_ITERATIONS:
            await asyncio.sleep(0)
            is_quiet = self.node._require_engine().is_idle and len(transport.output) == output_size
            quiet, output_size = quiet + 1 if is_quiet else 0, len(transport.output)


def _normalize(output: bytes) -> bytes:
    seen: dict[bytes, int] = {}
    dateless = _EXPIRY_TIME.sub(b"later", DATE.sub(b"Date: now", output))
    return _WRITE_IDENTIFIERS.sub(lambda match: b"#%d" % seen.setdefault(match[0], len(seen)), dateless)


async def compare(rng_seeds: range, seconds: float = 1e9) -> Counter[str]:
    """Run a stream per seed and return statistics. Raises ``AssertionError`` with the failing seed."""
    started_s, counts = time.monotonic(), Counter[str]()
    pairs = [
        [
            FuzzTarget(has_fast_path=has_fast_path, has_accounts=has_accounts)
            for has_fast_path in (True, False)
        ]
        for has_accounts in (False, True)
    ]
    targets = [target for pair in pairs for target in pair]
    try:
        await asyncio.gather(*(target.start() for target in targets))
        for rng_seed in rng_seeds:
            if time.monotonic() > started_s + seconds:
                break
            stream = draw_stream(Random(rng_seed))
            outputs = [await target.run_stream(stream) for target in pairs[rng_seed % 2]]
            first = rng_seeds.start
            replay = (
                f"python -m tests.api.fast_path_fuzzing --rng-seed {first} --rounds {rng_seed - first + 1}"
            )
            assert outputs[0] == outputs[1], f"{replay}\n{stream}\nshort: {outputs[0]}\nlong:  {outputs[1]}"
            times = [target.expiry_times for target in pairs[rng_seed % 2]]
            assert all(map(_is_same_expiry, *times, strict=False)), (
                f"{replay}\n{stream}\nexpiry times: {times}"
            )
            counts.update(streams=1, answers=outputs[0][0].count(b"HTTP/1.1 "))
        for fast, routed in pairs:
            assert fast.node.measures.requests == routed.node.measures.requests
            _check_same_values(fast.node, routed.node)
            label = "plain" if fast.node.guard is None else "plain_with_accounts"
            counts.update({label: fast.fast_path_count, "keys": len(_values(fast.node))})
            counts.update(cache_hits=fast.node.read_cache.hit_count)
    finally:
        await asyncio.gather(*(target.node.stop() for target in targets))
    return counts


def _is_same_expiry(first_ms: int, second_ms: int) -> bool:
    return abs(first_ms - second_ms) < EXPIRY_TOLERANCE_MS


def _check_same_values(fast: Node, routed: Node) -> None:
    first, second = _values(fast), _values(routed)
    assert first.keys() == second.keys()
    for key, values in first.items():
        for one, other in zip(values, second[key], strict=True):
            assert one[:2] == other[:2] or key[0] == Kind.IDEMPOTENCY, (
                key
            )  # such a record names its node's write
            assert _is_same_expiry(one.expires_ms, other.expires_ms), key


def _values(node: Node) -> dict[Key, tuple[Value, ...]]:
    rows = node.replica.rows.scan(make_key(Kind.KV, b"\0"), None, rows_max=100_000, bytes_max=1 << 30)
    return {key: live_values(entry, wall_ms=0) for key, entry, _ in rows}


# -- streams ---------------------------------------------------------------------------------------------


def draw_stream(rng: Random) -> list[tuple[bytes, bool]]:
    oddity = rng.choice([0.0, 0.0, 0.1, 0.4])
    targets = rng.choice([SIMPLE_TARGETS, [rng.choice(SIMPLE_TARGETS)]])
    requests = []
    for _ in range(rng.randint(1, REQUESTS_MAX)):
        request = draw_request(rng, oddity, targets)
        requests += [request] * (rng.choice([1, 3]) if request.startswith(b"GET") else 1)  # fills the cache
        if rng.random() < 0.3:  # nearly the head that has just been cached
            line = rng.choice(UNUSUAL_HEADERS if rng.random() < 2 * oddity else VARYING_HEADERS)
            line = rng.choice(FOREIGN_TOKENS) if rng.random() < 0.2 else line
            # Twice, because only a head that was parsed before can hit the response cache.
            requests += [request.replace(b"\r\n", b"\r\n%b\r\n" % line, 1)] * 2
    if rng.random() < oddity:
        last = rng.randrange(len(requests))
        requests[last] = _corrupt(rng, requests[last])
    if oddity:  # with a wrong length, values that differ between the nodes could end up in a body
        requests = [re.sub(rb"<[\w-]+>", b"*", request) for request in requests]
    pieces = requests
    if rng.random() < 0.3:
        data = b"".join(requests)
        cuts = sorted(rng.randrange(len(data) + 1) for _ in range(rng.choice([0, 0, 1, 3])))
        pieces = [data[start:end] for start, end in zip([0, *cuts], [*cuts, len(data)], strict=True)]
    elif rng.random() < 0.3:  # each body after its head
        pieces = [piece for request in requests for piece in re.split(rb"(?<=\r\n\r\n)", request)]
    # Whether a client gets 100 Continue if it does not wait for it depends on timing (RFC 9110, 10.1.1).
    waits = any(b"Expect:" in request for request in requests)
    sent = [(piece, rng.random() < 0.7 or waits) for piece in pieces if piece]
    return [*sent, (b"", True)] if rng.random() < 0.3 else sent


def draw_request(rng: Random, oddity: float, targets: list[bytes]) -> bytes:
    """Generate a request, each part of which is unusual with probability ``oddity``."""

    def is_odd() -> bool:
        return rng.random() < oddity

    method = (
        rng.choice(METHODS) if is_odd() else rng.choice([b"GET", b"GET", b"HEAD", b"PUT", b"PUT", b"DELETE"])
    )
    target = rng.choice(TARGETS if is_odd() else targets)
    is_update = method == b"PUT" and rng.random() < 0.4
    if is_update:
        method, target = b"POST", _draw_update_target(rng, target, is_odd=is_odd())
    version = rng.choice([b"HTTP/1.0", b"HTTP/2.0", b"HTTP/1.1 "]) if is_odd() else b"HTTP/1.1"
    fields = [
        rng.choice(ODD_HOSTS if is_odd() else HOSTS),
        *rng.sample(COMMON_HEADERS, rng.choice([0, 0, 1, 3])),
        *rng.sample(VARYING_HEADERS, rng.choice([0, 0, 1, 2])),
        *(b"%b: %x" % (rng.choice(UNREAD_NAMES), rng.getrandbits(32)) for _ in range(rng.choice([0, 1, 4]))),
        *rng.choice([[], *([[account] for account in (ODD_ACCOUNTS if is_odd() else ACCOUNTS)])]),
    ]
    body = b""
    if method in (b"PUT", b"POST"):
        body = GET_A if is_odd() else rng.randbytes(0 if is_update else rng.choice([0, 1, 20, 50]))
        if is_update and rng.random() < 0.3:
            fields.append(rng.choice(UPDATE_HEADERS))
        if is_update and not body and rng.random() < 0.2:
            pass  # curl -X POST sends no length
        elif rng.random() < 0.1:
            fields.append(b"Transfer-Encoding: chunked")
            body = (b"%x\r\n%b\r\n" % (len(body), body) if body else b"") + b"0\r\n\r\n"
        else:
            fields.append(b"Content-Length: %d" % len(body))
    if is_odd():
        fields.append(rng.choice(UNUSUAL_HEADERS))
    if is_odd():
        fields.append(rng.choice(fields))
    if is_odd():
        fields.remove(rng.choice(fields))
    rng.shuffle(fields)
    return b"%b %b %b\r\n%b\r\n%b" % (method, target, version, b"".join(f + b"\r\n" for f in fields), body)


def _draw_update_target(rng: Random, target: bytes, *, is_odd: bool) -> bytes:
    """Turn the target of a PUT into that of an increment or a touch."""
    if rng.random() < 0.5:
        target = rng.choice(UPDATED_TARGETS)
    return target + (b"&" if b"?" in target else b"?") + rng.choice(ODD_UPDATES if is_odd else UPDATES)


def _corrupt(rng: Random, data: bytes) -> bytes:
    at, end = rng.randrange(len(data)), rng.randrange(len(data))
    return rng.choice(
        [
            data[:at] + rng.choice(CORRUPTIONS) + data[at:],
            data[:at] + rng.choice(CORRUPTIONS) + data[at + 1 :],
            data[:at] + data[at + 1 :],
            data[:at] + data[end:],
            data.replace(b"\r\n", b"\n", rng.randint(1, 5)),
        ]
    )


GET_A = b"GET /v1/kv/a HTTP/1.1\r\nHost: n\r\n\r\n"
METHODS = [b"DELETE", b"DELETE", b"DELETE", b"POST", b"get", b"OPTIONS", b"PATCH", b"BREW"]
UPDATED_TARGETS = [
    *(b"/v1/kv/a", b"/v1/kv/an", b"/v1/kv/%6e", b"/v1/map/a?field=n", b"/v1/map/a", b"/v1/set/c/d"),
]
UPDATES = [
    *(b"add=1", b"add=-2&ttl=9h", b"ttl=8h&add=%2B3", b"ttl=86400", b"ttl=never", b"add=0&ttl=never"),
    *(b"add=1&copies=1", b"ttl=9h&replicas=1", b"ttl=9h&copies=majority", b"add=1&copies=all&max-wait=1"),
]
ODD_UPDATES = [
    *(b"", b"add", b"add=x", b"add=1.0", b"add=+1", b"add=" + b"9" * 18, b"add=" + b"9" * 19, b"add=1&add=1"),
    *(b"ttl", b"ttl=0", b"ttl=999w", b"add=1&ttl=x", b"add=1#", b"add=1&x=1", b"add=%31", b"add=\xff"),
    *(b"copies=1", b"add=1&copies=0", b"ttl=9h&max-wait=x", b"add=1&field=", b"ttl=9h&member=m"),
    *(b"add=1" + b"&" * 200, b"add=1?", b"add=1&field=%ff"),
]
UPDATE_HEADERS = [
    *(b"If-Match: <ETag>", b"If-Match: *", b"If-None-Match: *"),
    *(b"Idempotency-Key: 1", b"Idempotency-Key: 2", b"Idempotency-Key: a b"),
]
SIMPLE_TARGETS = [
    *(b"/v1/kv/" + name for name in (b"a", b"b", b"c/d", b"e-_~.!$&'()*+,;=:@")),
    *(b"/v1/mv/a", b"/v1/mv/b", b"/v1/map/a?field=f", b"/v1/set/c/d?member=m"),
    *(b"/v1/kv/%61", b"/v1/kv/c%2fd", b"/v1/mv/%62", b"/v1/kv/%C3%A9%20%00%3F%2561", b"/v1/mv/[a]|"),
]
TARGETS = [
    b"/v1/kv/" + b"f" * 1_024,
    *(
        b"/v1/kv/" + name
        for name in (b"", b"%61", b"%zz", b"%ff", b"\xff", b"a b", b"a#b", b'"', b"..", b"a|")
    ),
    *(
        b"/v1/kv/" + name
        for name in (b"a?ttl=86400", b"a?ttl=0", b"a?x=1", b"a?", b"f" * 1_025, b"\\", b"[", b"^")
    ),
    *(b"/v1/kv/a?copies=1", b"/v1/mv/a?replicas=2&max-wait=1", b"/v1/kv/a?copies=0", b"/v1/kv/a?max-wait=1"),
    *(b"/v1/map/a?member=f", b"/v1/map/a?field=", b"/v1/map/a?field=f+g", b"/v1/map/a?field=f&x=1"),
    *(b"/v1/kv/" + b"%66" * count for count in (1_024, 1_025)),
    *(b"/v1/kv/a%", b"/v1/kv%2Fa", b"/v1/mv/%61?t%74l=9h&copies=1", b"/v1/kv/a?&", b"/v1/kv/?ttl=9h"),
    *(b"/v1/map%2Fa?field=f", b"/v1/map/%00?field=f", b"/v1/map/?field=f", b"/v1/set/%61?member=%ff"),
    *(b"/v1/mv/a", b"/v1/kv", b"/v1/kw/a", b"/livez", b"/", b"*", b"http://n/v1/kv/a", b"//v1/kv/a"),
]
HOSTS = [b"Host: n", b"host:127.0.0.1:7700"]
ODD_HOSTS = [
    *(b"Host: a b", b"Host: n/", b"Host: http://n", b"Host: a@n", b"Host: n:x", b"Host: [::1", b"Host: \xff"),
    *(
        b"Host: evil",
        b"Host: [::1]:7700",
        b"Host: a_b.example.",
        b"Host: n:",
        b"Host:",
        b"Host: %41",
        b"Host: %4",
    ),
]
ACCOUNTS = [
    b"Authorization: Bearer write",
    b"authorization:Bearer write a,read",
    b"Authorization: Bearer read a",
]
ODD_ACCOUNTS = [
    *(
        b"Authorization: Basic YTpi",
        b"Authorization: Bearer  write",
        b"Authorization: Bearer",
        b"Authorization:",
    ),
    *(b"Authorization: Bearer \xff", b"Authorization: Bearer operate", b"Authorization: Bearer write\t"),
]
COMMON_HEADERS = [
    *(b"User-Agent: wrk/4", b"Accept: */*", b"Accept-Encoding: gzip, br", b"accept-language:en"),
    *(b"Connection: keep-alive", b"Content-Type: application/octet-stream"),
]
VARYING_HEADERS = [
    *(b"If-None-Match: <ETag>", b"if-match: <ETag>", b'If-None-Match: "a"', b"Kv-Context: <Kv-Context>"),
    *(b"Kv-Session: new", b"kv-session: <Kv-Session>", b"Cookie: a=b", b"Cookie: a=b; kv-session=new"),
    *(b"Accept: application/json", b"Origin: http://app", b"Idempotency-Key: 1", b"Expect: 100-continue"),
]
FOREIGN_TOKENS = [b"Kv-Context: AA", b"Kv-Session: AA"]
UNREAD_NAMES = [
    b"X-Request-ID",
    b"traceparent",
    b"Via",
    b"Hosts",
    b"X-Host",
    b"Content-Lengt",
    b"!#$%&'*+.^_`|~",
]
UNUSUAL_HEADERS = [
    *(
        b"X : 1",
        b"X(: 1",
        b"X\xff: 1",
        b"X: \x7f",
        b"X: a\rb",
        b"X: a\nHost: m",
        b"X: a\r\n\tb",
        b"X:",
        b" X: 1",
    ),
    *(b"\r\n".join([b"X: 1"] * count) for count in (94, 97, 99, 100)),
    *(b"X: " + b"x" * size for size in (32_700, 70_000)),
    *(b"Kv-TTL: 1", b"kv-copies: 2", b"Kv-Session:", b"Kv-Session: x", b"Kv-Context:", b"Cookie: \xff"),
    *(b"Max-Forwards: 1\r\nmax-forwards: 2", b"Proxy-Connection: close", b"Sec-Fetch-Site: cross-site"),
    *(b"Content-Length: 1\t", b"Content-Length:1", b"Content-Length: 1 1", b"Content-Length: " + b"9" * 20),
    *(b"X-Other: 1", b"CONNECTION: Keep-Alive", b"Content-Type: text/plain; charset=utf-8"),
    *(b"Connection: close", b"Connection: keep-alive, close", b"Connection: upgrade\r\nUpgrade: websocket"),
    *(b"Content-Length: 3", b"Content-Length: 03", b"Content-Length: +3", b"Content-Length: -1"),
    *(b"Content-Length: 1_0", b"Content-Length: %d" % (VALUE_BYTES_MAX + 1), b"Content-Length:"),
    *(b"Transfer-Encoding: chunked", b"Transfer-Encoding: identity", b"Expect: 100-continue", b"Expect: tea"),
    *(b"If-Match: *", b"If-None-Match: *", b'If-Match: "a"', b"Kv-Context: AA", b"Content-Encoding: gzip"),
    *(
        b"Content-Type: text",
        b"Content-Type: a/b\tc",
        b"Content-Type: " + b"a/" + b"b" * 300,
        b"Content-Type:",
    ),
    *(b"User-Agent: \xff", b"User-Agent: a\r\n folded", b"Accept : */*", b"Accept:\t*/*", b"Accept: */* "),
    *(b"Host: m", b"Host : n", b": empty", b"no colon", b"X: \x00", b"X: \x01", b"X: " + b"x" * 2_000),
    *(b"Origin: http://n", b"Origin: http://127.0.0.1:7700", b"Sec-Fetch-Site: same-origin"),
    *(b"User-Agent: " + b"x" * 900, b"Accept: text/html", b"Range: bytes=0-1", b"Authorization: x"),
    *(b"Content-Range: bytes 0-0/2", b"Transfer-Encoding: gzip, chunked"),
]
CORRUPTIONS = [b"\r", b"\n", b"\r\n", b"\r\n\r\n", b"\0", b" ", b"\t", b":", b"\xff", b"GET /", b"0", b"9"]


def main() -> None:
    parser = argparse.ArgumentParser(description="Fuzz the fast path against the router.")
    parser.add_argument("--seconds", type=float, default=1_200, help="begin no stream later (default 1200)")
    parser.add_argument("--rounds", type=int, default=100_000_000, help="streams at most")
    parser.add_argument("--rng-seed", type=int, default=int(time.time()), help="of the first stream")
    arguments = parser.parse_args()
    first = arguments.rng_seed
    counts = asyncio.run(compare(range(first, first + arguments.rounds), arguments.seconds))
    print(", ".join(f"{count:,} {label}" for label, count in counts.items()), f"no difference; from {first}")


if __name__ == "__main__":
    main()
