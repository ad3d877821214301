"""Cached reads of strings, maps, sets and missing keys equal uncached ones in every front end.

The node shares the test's event loop, and its reads use a clock that the test sets.
"""

import asyncio
from random import Random

import pytest

from kvgossip.model.crdt.value import Value
from kvgossip.model.ids import Kind, make_element_key, make_key
from kvgossip.model.tokens.session_token import decode_session
from kvgossip.replica.bootstrap.phases import Bootstrap
from kvgossip.replica.writes.operations import Increment, Touch, Write
from kvgossip.resp import pipeline
from kvgossip.resp.cached_replies import CACHEABLE_COMMANDS
from kvgossip.resp.pipeline import Execution
from tests.api.fake_authenticator import TrustingAuthenticator
from tests.api.fast_path_fuzzing import FakeTransport
from tests.resp.port import encode
from tests.service.cached_reads import HOUR_MS, SESSION, front_ends
from tests.suites import cases

NAMES = ("a", "b", "large")
COMMANDS = (
    *("get #", "GET #", "mget #", "mget a #", "MGET # b a", "strlen #", "getrange # 0 0", "substr # 0 1"),
    *("exists # a", "type #", "hget # x", "hmget # x y", "hexists # x", "hstrlen # y", "hlen #", "hgetall #"),
    *("hkeys #", "hvals #", "sismember # x", "smismember # x y", "scard #", "smembers #"),
)
TARGETS = (
    *("kv/#", "kv/#?max-wait=1", "map/#", "map/#?field=x", "map/#?count", "map/#?sum", "map/#?limit=1"),
    *("set/#", "set/#?member=x", "set/#?count", "set/#?prefix=y", "set/#?max-wait=1"),
)


def element(kind, name, element_name):
    return make_element_key(make_key(kind, name.encode()), str(element_name).encode())


def members(name, numbers):
    return [Write(element(Kind.SET, name, number), Value(b"")) for number in numbers]


def draw_change(rng, start_ms):
    name = rng.choice(NAMES)
    kind = rng.choice({"a": (Kind.KV, Kind.MAP), "b": (Kind.MAP, Kind.SET), "large": (Kind.SET,)}[name])
    whole = make_key(kind, name.encode())
    key = whole if kind is Kind.KV else element(kind, name, rng.choice("xxy"))
    expires_ms = rng.choice((0, start_ms + HOUR_MS, start_ms + 2 * HOUR_MS))
    put = Write(key, Value(b"" if kind is Kind.SET else b"%d" % rng.randrange(99), "", expires_ms))
    increment = put if kind is Kind.SET else Increment(key, 1, expires_ms)
    return rng.choice((put, put, increment, Write(key, None), Touch(whole, expires_ms)))


def draw_reads(rng, ends):
    """Return every kind of read once, as a function and its arguments."""
    reads = [(ends.embedded, kind, rng.choice(NAMES)) for kind in (Kind.KV, Kind.MAP, Kind.SET)]
    reads.append((ends.redis, encode("scard", "large"), encode("auth", "read")))
    for command in COMMANDS:
        data = encode(*command.replace("#", rng.choice(NAMES)).split())
        for permission in ("read", "read a"):
            mode = rng.choice((b"", b"", b"", b"hello 3\r\n", b"select 1\r\n", b"multi\r\n"))
            after = rng.choice((b"", b"", data, encode("ping")))
            reads.append((ends.redis, data + after, encode("auth", permission) + mode))
    for target in TARGETS:
        path = target.replace("#", rng.choice(NAMES[:2]))
        for permission in ("read", "read a"):
            header = rng.choice(("Accept: */*", "Kv-Session: new", "Kv-Session: new", "If-None-Match: *"))
            reads.append((ends.http, path, f"Authorization: Bearer {permission}", header))
    return reads


async def compare(seed):
    """Return the number of hits."""
    rng = Random(seed)
    guard = TrustingAuthenticator() if seed % 2 else None
    async with front_ends(guard, allow_origin=("https://app.example",) * (seed % 3 == 0)) as ends:
        node, reads = ends.node, draw_reads(rng, ends)
        for turn in range(25):
            for send, *arguments in reads:
                horizon = node.replica.horizon_state.effective
                expected = await ends.uncached(send, *arguments)
                for _ in range(2):
                    got = await send(*arguments)
                    assert got == expected or node.replica.horizon_state.effective is not horizon, (
                        "differs",
                        arguments,
                    )
            node.read_cache.check_invariants()
            if turn == 0:
                await node.change(members("large", range(40)))
            for _ in range(rng.choice((0, 1, 4))):
                await node.change([draw_change(rng, ends.start_ms)])
            ends.wall_ms = ends.start_ms + rng.choice((0, HOUR_MS - 1, HOUR_MS, 2 * HOUR_MS))
        return node.read_cache.hit_count


def test_the_comparison_covers_every_cacheable_command():
    assert {command.split()[0].lower() for command in COMMANDS} == CACHEABLE_COMMANDS


@pytest.mark.slow
@cases("seed", range(4), ci=2)
def test_cached_reads_equal_uncached_ones(seed):
    assert asyncio.run(compare(seed)) > 500


@pytest.mark.slow
@pytest.mark.parametrize(
    "name",
    [
        "resp.cached_replies.accept_hit",
        "service.cached_reads.accept_hit",
        "service.read_recorder.ReadRecorder.record_row",
        "service.read_recorder.ReadRecorder.record_dots",
        "service.read_recorder.ReadRecorder._record_range",
        "service.read_recorder.ReadRecorder._record_expiry",
    ],
)
def test_that_comparison_catches_a_skipped_step(monkeypatch, name):
    monkeypatch.setattr(f"kvgossip.{name}", lambda *_: True)
    with pytest.raises(AssertionError, match="differs"):
        asyncio.run(compare(1))


async def test_hot_reads_touch_no_rows(monkeypatch):
    async with front_ends() as ends:
        await ends.redis(b"hset h x 1 y 2\r\nexpire h 3600\r\nset k v\r\n")
        await ends.node.change(members("s", range(100)))
        commands = (
            "hgetall h",
            "hget h x",
            "hlen h",
            "sismember s 1",
            "scard s",
            "get no",
            "mget k no h",
        )
        reads = [(ends.redis, encode(*command.split())) for command in commands]
        reads += [(ends.http, path) for path in ("map/h", "set/s?member=no", "set/s?count", "kv/no")]
        reads += [(ends.embedded, Kind.MAP, "h"), (ends.embedded, Kind.KV, "no")]
        for _ in range(3):
            expected = [await send(*arguments) for send, *arguments in reads]
        with monkeypatch.context() as patch:
            for method in ("get", "read", "read_many", "scan", "scan_bytes", "element_index"):
                patch.setattr(type(ends.node.replica.rows), method, None)
            assert [await send(*arguments) for send, *arguments in reads] == expected
            assert await ends.redis(encode("mget", "no", "k")) == b"*2\r\n$-1\r\n$1\r\nv\r\n"


async def test_a_cached_count_adds_all_members_to_the_session_and_a_stream_is_not_served_a_page():
    async with front_ends() as ends:
        node, writes = ends.node, members("s", range(100))
        await node.change(writes)
        for path in ("set/s?count", "set/s") * 3:
            await ends.http(path)
        token = SESSION.search(await ends.http("set/s?count", "Kv-Session: new"))[0]
        observed = decode_session(node.secret, token.decode()).observed.join(
            node.replica.horizon_state.effective.seen
        )
        assert all(
            observed.covers(dot) for write in writes for dot in node.replica.rows.get(write.key).dots()
        )
        assert b"x-ndjson" in await ends.http("set/s", "Accept: application/x-ndjson")


async def test_a_reply_is_not_cached_if_its_data_changed_while_the_command_was_interrupted(monkeypatch):
    async with front_ends() as ends:
        command, changes = encode("sismember", "s", 1), members("s", [1])
        await ends.node.change(members("s", [0]))
        await ends.redis(command)

        async def write_in_the_pause(_):
            if changes:
                await ends.node.change([changes.pop()])

        monkeypatch.setattr(pipeline, "RUN_COST", 0)
        monkeypatch.setattr(Execution, "_is_read_within_guarantee", lambda _: False)
        monkeypatch.setattr(type(ends.node.streams.time_slices), "take", write_in_the_pause)
        assert [await ends.redis(command) for _ in range(2)] == [b":0\r\n", b":1\r\n"]


async def test_partial_and_malformed_input_is_not_mistaken_for_cached_commands():
    async with front_ends() as ends:
        for data in (encode("mget", "a", "b"), encode("get", "a") * 2):
            for _ in range(2):
                await ends.redis(data)
            for index in range(1, len(data)):
                for damaged in (data[:index], data[index:], data[:index] + b"4" + data[index + 1 :]):
                    assert await ends.redis(damaged) == await ends.uncached(ends.redis, damaged)


async def test_a_node_that_becomes_incomplete_reports_no_cached_absence(monkeypatch):
    async with front_ends() as ends:
        commands = ("get no", "mget no none", "hgetall no", "sismember no x", "scard no", "exists no")
        reads = [(ends.redis, encode(*command.split())) for command in commands]
        reads += [(ends.http, target.replace("#", "no")) for target in TARGETS]
        for send, request in reads * 3:
            await send(request)
        # The first read follows this input at once, before the engine's next pump.
        ends.node._engine._feed(monkeypatch.setattr, Bootstrap, "is_incomplete", True)
        for send, request in reads * 3:
            assert (await send(request)).startswith((b"-TRYAGAIN", b"HTTP/1.1 503")), request
        monkeypatch.undo()


class FullTransport(FakeTransport):
    """The transport of a client that has stopped reading."""

    def __init__(self, connection):
        super().__init__()
        self._connection = connection

    def write(self, data):
        super().write(data)
        if len(self.output) > 64 << 10:
            self._connection.pause_writing()

    def get_write_buffer_size(self):
        return len(self.output)


@pytest.mark.parametrize("count", [5, 150])
@pytest.mark.parametrize("is_mget", [False, True])
async def test_unread_cached_replies_count_toward_the_memory_budget(count, is_mget):
    async with front_ends() as ends:
        await ends.redis(encode("set", "k", bytes(30_000)))
        for command in ("get", "mget") * 2:
            await ends.redis(encode(command, "k"))
        connection = ends._redis()
        transport = FullTransport(connection)
        connection.connection_made(transport)
        connection.data_received(encode("ping"))
        connection.data_received(encode("mget", *"k" * count) if is_mget else encode("get", "k") * count)
        while len(transport.output) <= 64 << 10:
            await asyncio.sleep(0)
        assert len(transport.output) <= min(ends._redis.memory.used_bytes, 1 << 20)
        connection.connection_lost(None)
