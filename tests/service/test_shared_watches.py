"""Sharing is invisible: a watch among many sends the same bytes as one that shares nothing."""

import asyncio
import json
from contextlib import contextmanager
from math import inf
from random import Random

import pytest

from kvgossip.api.keys.watch import _EventSource, _read_target, _StreamWriter
from kvgossip.model.crdt.value import Value
from kvgossip.model.ids import Kind, make_element_key, make_key
from kvgossip.model.permissions import Action, Permission
from kvgossip.model.tokens.watch_token import encode_token
from kvgossip.replica.reads.view import read_collection_expiry, read_view
from kvgossip.replica.watches.shared_reads import SharedReads
from kvgossip.replica.writes.operations import Increment, Touch, Write
from kvgossip.service.access import AccessControl
from kvgossip.service.caller import Caller
from kvgossip.service.watch import Watcher
from tests.api.fake_authenticator import authorization_for, trusting_node
from tests.api.fast_path_fuzzing import NO_GC
from tests.api.server import stopped_wall_clock
from tests.suites import cases
from tests.waiting import until_async

KINDS = (Kind.KV, Kind.MV, Kind.SET, Kind.MAP)
NAMES = (b"a/1", b"a/1", b"a/2", b"b/1")
GRANTS = ("", "a/")


@contextmanager
def sharing_nothing(node):
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(SharedReads, "find", lambda *_: None)
        patch.setattr(SharedReads, "add", lambda *_: None)
        patch.setattr(
            SharedReads, "collection_expiry", lambda _, key: read_collection_expiry(node.replica.rows, key)
        )
        patch.setattr(node.key_feed.tokens, "encode", encode_token)
        yield


class RecordedStream(bytearray):
    is_drained = True
    write_now = bytearray.extend

    async def write_buffers(self, buffers, _chunk_bytes):
        self.extend(b"".join(buffers))


class Client:
    """Opens the same watch twice, and reads both at the same moments."""

    def __init__(self, node, kind, rng):
        self.node, self.grant = node, rng.choice(GRANTS)
        self.name = rng.choice((b"", b"", b"a/1"))
        self.key = make_key(kind, self.name) if self.name else bytes([kind])
        self.query = rng.choice(({}, {}, {"touches": ""}))
        self.keys_only = rng.random() < 0.3
        self.is_json_lines = rng.random() < 0.5
        self.shortcut_count = 0
        self.read_probability = rng.choice((0.2, 0.6, 1))
        self.token, self.etags, self.sources = "", {}, []

    async def connect(self, access):
        permits = [
            await access.authenticate(authorization_for(f"read {self.grant}"), "", lambda *_: None)
            for _ in range(2)
        ]
        self.close()
        for permit in permits:
            permit.require_range((Action.READ,), self.name)
            caller = Caller(self.node, permit)
            target = _read_target(caller, self.key, self.query, is_prefix=not self.name)
            watcher = Watcher(caller, target, token=self.token)
            watcher.read_health = tuple
            self.sources.append(_EventSource(self.node, watcher, keys_only=self.keys_only))
        self.writers = [
            _StreamWriter(source, RecordedStream(), is_json_lines=self.is_json_lines)
            for source in self.sources
        ]

    def close(self):
        while self.sources:
            self.sources.pop().watcher.close()

    async def read(self, events_max=None):
        """Compare one step and apply its first events. Return False if there was none."""
        shared, single = self.sources
        shared_writer, single_writer = self.writers
        if shared.watcher.end_reason is None and shared.watcher._try_send_shared(shared_writer):
            self.shortcut_count += 1
        else:
            await shared_writer.send(await shared.next(0) or [])
        with sharing_nothing(self.node):
            events = await single.next(0)
            await single_writer.send(list(events or []))
        assert shared_writer._stream == single_writer._stream, "the watches differ"
        assert shared.watcher.token == single.watcher.token, "the watches differ"
        for encoded in (events or [])[:events_max]:
            event, self.token = json.loads(b"".join(encoded.as_json())), encoded.token or ""
            assert event.get("key", self.grant).startswith(self.grant)
            if event["event"] == "reset":
                self.etags.clear()
            elif event["event"] in ("put", "conflict"):
                self.etags[event["key"]] = event.get("etag")
            elif event["event"] in ("delete", "expire"):
                self.etags.pop(event["key"], None)
        return events is not None

    def check_keys(self, kind):
        for name in NAMES:
            view = read_view(self.node.replica.rows, make_key(kind, name), Caller(self.node).wall_ms)
            is_watched = name.startswith(self.name or self.grant.encode())
            assert self.etags.get(name.decode()) == (
                f'"{view.version}"' if is_watched and view.value else None
            )


def draw_change(rng, kind, wall_ms):
    owner = key = make_key(kind, rng.choice(NAMES))
    if kind in (Kind.SET, Kind.MAP):
        key = make_element_key(owner, rng.choice((b"x", b"y")))
    expires_ms = rng.choice((0, wall_ms + rng.randrange(1, 60)))
    body = b"" if kind is Kind.SET else b"%d" % rng.randrange(99)
    changes = [Write(key, Value(body, "", expires_ms))] * 3 + [Write(key, None)]
    if kind is not Kind.MV:
        changes += [Touch(owner, expires_ms)] * 2
    if kind in (Kind.KV, Kind.MAP):
        changes.append(Increment(key, 1))
    return rng.choice(changes)


@pytest.fixture
def clock(monkeypatch):
    # No read suspends, so nothing happens between those of a client's two watches.
    monkeypatch.setattr("kvgossip.runtime.streams.stream_budget.SLICE_S", inf)
    monkeypatch.setattr("kvgossip.replica.watches.expiry.EXPIRY_POLL_MS", 10**9)
    # Small limits make rounds take several steps, and the queues of slow clients overflow.
    monkeypatch.setattr("kvgossip.replica.watches.delivery.STEP_ROWS", 2)
    monkeypatch.setattr("kvgossip.replica.watches.delivery.READ_BATCH_ROWS", 1)
    monkeypatch.setattr("kvgossip.replica.watches.cursor.PENDING_KEYS_MAX", 5)
    with stopped_wall_clock() as clock:
        yield clock


async def compare(seed, clock):
    rng, kind = Random(seed), KINDS[seed % len(KINDS)]
    node = trusting_node(tuning=NO_GC)
    await node.start()
    peer = trusting_node(name="n2", seeds=(str(node.peer_bound),), tuning=NO_GC)
    await peer.start()
    access, registry = AccessControl(node), node.replica.watches
    clients = [Client(node, kind, rng) for _ in range(16)]

    def is_converged():
        return node.is_ready and peer.is_ready and node.replica.status().root == peer.replica.status().root

    def poll_expiries():
        registry._expiries.next_poll_ms = 0
        registry.handle_timer(node.now())

    async def change_permissions():
        revoked = rng.choice(GRANTS)
        node.guard.revoke(Permission(Action.READ, revoked))
        node.guard.revoked.clear()
        for client in clients:
            if client.grant == revoked and not client.name:
                assert not await client.read(), "a watch has outlived its permission"
                client.grant = rng.choice(GRANTS)
                await client.connect(access)

    try:
        await until_async(is_converged)
        for client in clients:
            await client.connect(access)
        for _ in range(40):
            writes = [
                writer.change([draw_change(rng, kind, clock.ms) for _ in range(rng.randint(1, 3))])
                for writer in rng.choice(([node], [node], [peer], [node, peer]))
            ]
            await asyncio.gather(*writes)
            await until_async(is_converged)
            if rng.random() < 0.1:
                await change_permissions()
            for client in rng.sample(clients * 2, 2 * len(clients)):
                clock.ms += 1
                if rng.random() < 0.03:
                    poll_expiries()
                if rng.random() < 0.03:  # the connection breaks in the middle of a step
                    await client.read(events_max=1)
                    await client.connect(access)
                elif rng.random() < client.read_probability:
                    await client.read()
            registry.check_invariants()
        poll_expiries()
        for client in clients:
            while await client.read():
                pass
            if kind in (Kind.KV, Kind.MV):
                client.check_keys(kind)
        assert sum(client.shortcut_count for client in clients) > 0
    finally:
        for client in clients:
            client.close()
        await asyncio.gather(node.stop(), peer.stop())


@pytest.mark.slow
@cases("seed", range(8), ci=2)
def test_shared_watches_equal_single_ones(seed, clock):
    asyncio.run(compare(seed, clock))


def find_for_any_queue(shared_reads, target, round_, offset):
    """A mutant that ignores why the keys were queued."""
    keys = round_.keys[offset:]
    read = shared_reads._reads.get((target, keys[0], len(keys)))
    return read if read and all(key in keys for key, _ in read.taken) else None


@pytest.mark.slow
@pytest.mark.parametrize(
    ("name", "mutant"),
    [
        ("kvgossip.replica.watches.shared_reads.SharedReads.clear", lambda _: None),
        ("kvgossip.replica.watches.shared_reads.SharedReads.find", find_for_any_queue),
        (
            "kvgossip.replica.watches.delivery.ClientPosition.try_adopt",
            lambda self, token, _: not self.resume_from(token),
        ),
        ("kvgossip.service.watch._next_expiry_ms", lambda *_: inf),
        ("kvgossip.runtime.streams.watch_feed.id", lambda _: 0),
    ],
)
def test_that_comparison_catches_wrong_sharing(monkeypatch, clock, name, mutant):
    monkeypatch.setattr(name, mutant, raising=False)

    async def main():
        for seed in range(8):
            await compare(seed, clock)

    with pytest.raises(AssertionError, match="the watches differ"):
        asyncio.run(main())
