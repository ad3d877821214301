"""``/v1/backup`` beside other requests, with clients that stop, and on a node that stops."""

import io
import json
import socket
import threading
import time
from collections.abc import Callable
from pathlib import Path

import pytest

from kvgossip.api.admin import backup
from kvgossip.api.http_server import connection
from kvgossip.api.streaming_response import Stream
from kvgossip.errors import BackupError
from kvgossip.model.causality.node_clock import NodeClock
from kvgossip.node.write_path.clock_record import read_clock
from kvgossip.store.backup_format import BackupReader
from kvgossip.store.rocks import disk_space as rocks_space
from tests.api.server import TIMEOUT_S, Served, disk_node, memory_node, read_to_end, serving

VALUE = b"x" * 500_000
REQUEST = b"GET /v1/backup HTTP/1.1\r\nHost: x\r\n\r\n"


def until(claim: Callable[[], bool], timeout_s: float = 20.0) -> None:
    deadline_s = time.monotonic() + timeout_s
    while not claim():
        assert time.monotonic() < deadline_s
        time.sleep(0.005)


def fill(served: Served) -> None:
    """More than the buffers between a node and its client hold."""
    for number in range(40):
        served.put(f"/v1/kv/large/{number:02}", VALUE)


def stalled(served: Served) -> socket.socket:
    """A client that asks for a backup and reads only its start."""
    raw = socket.socket()
    raw.setsockopt(socket.SOL_SOCKET, socket.SO_RCVBUF, 4096)
    raw.settimeout(20)
    raw.connect(("127.0.0.1", served.port))
    raw.sendall(REQUEST)
    assert raw.recv(12) == b"HTTP/1.1 200"
    return raw


@pytest.mark.long
def test_the_node_goes_on_and_the_backup_shows_its_moment() -> None:
    with serving(memory_node()) as served:
        fill(served)
        raw = stalled(served)
        for number in range(40):
            served.put(f"/v1/kv/large/{number:02}", b"later")
        served.put("/v1/kv/new", b"later")
        assert served.get("/v1/kv/new").body == b"later"
        body = _unchunked(read_to_end_of_answer(raw))
        raw.close()
    reader = BackupReader(io.BytesIO(body).read)
    entries = [entry for rows in reader.rows() for _, _, entry in rows]
    assert len(entries) == 40
    assert all(entry.value.body == VALUE for entry in entries)


def read_to_end_of_answer(raw: socket.socket) -> bytes:
    parts = []
    while not (parts and parts[-1].endswith(b"0\r\n\r\n")):
        parts.append(raw.recv(1 << 20))
        assert parts[-1]
    return b"".join(parts)


def _unchunked(answer: bytes) -> bytes:
    """The body of an answer whose first bytes were read already."""
    _, _, rest = answer.partition(b"\r\n\r\n")
    parts = []
    while rest:
        length, _, rest = rest.partition(b"\r\n")
        size = int(length, 16)
        parts.append(rest[:size])
        rest = rest[size + 2 :]
    return b"".join(parts)


@pytest.mark.long
def test_a_client_that_goes_away_gives_the_snapshot_up() -> None:
    with serving(memory_node()) as served:
        fill(served)
        stalled(served).close()
        until(lambda: served.node.backups.open_count == 0)
        assert not served.node._store._snapshots


@pytest.mark.long
def test_a_client_that_stops_reading_loses_the_connection(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(connection, "ANSWER_TIMEOUT_S", 0.2)
    with serving(memory_node()) as served:
        fill(served)
        raw = stalled(served)
        until(lambda: served.node.backups.open_count == 0)
        raw.close()


@pytest.mark.long
def test_a_client_that_trickles_loses_the_connection(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(backup, "GRACE_S", 0.2)
    monkeypatch.setattr(backup, "BODY_BYTES_PER_S_MIN", 1 << 40)
    with serving(memory_node()) as served:
        fill(served)
        raw = stalled(served)
        until(lambda: served.node.backups.open_count == 0)
        raw.close()


@pytest.mark.long
def test_no_more_than_two_are_taken_at_a_time() -> None:
    with serving(memory_node()) as served:
        fill(served)
        open_ = [stalled(served) for _ in range(backup.BACKUPS_MAX)]
        refused = served.get("/v1/backup")
        assert (refused.status, refused.problem) == (503, "too-many-backups")
        assert "retry-after" in refused.headers
        for raw in open_:
            raw.close()
        until(lambda: served.node.backups.open_count == 0)
        assert served.get("/v1/backup").status == 200


@pytest.mark.long
def test_a_node_that_stops_says_so_in_the_backup() -> None:
    with serving(memory_node()) as served:
        fill(served)
        raw = stalled(served)
        served.node._is_stopping = True
        rest = read_to_end(raw)
        served.node._is_stopping = False
        raw.close()
    assert rest.endswith(b"the node was stopped\r\n")  # and the last chunk, which is empty, is missing
    body = _unchunked(rest + b"0\r\n\r\n")
    with pytest.raises(BackupError, match="the node was stopped"):
        for _ in BackupReader(io.BytesIO(body).read).rows():
            pass


@pytest.mark.long
def test_a_backup_taken_while_clients_write_has_a_clock_that_covers_every_entry(tmp_path: Path) -> None:
    with serving(disk_node(tmp_path)) as served:
        has_ended = threading.Event()

        def write(worker: int) -> None:
            number = 0
            while not has_ended.is_set():
                served.put(f"/v1/{('kv', 'mv')[number % 2]}/{worker}/{number // 2}", b"x")
                number += 1

        workers = [threading.Thread(target=write, args=(worker,)) for worker in range(4)]
        for worker in workers:
            worker.start()
        counts = []
        for _ in range(20):
            reader = BackupReader(io.BytesIO(served.get("/v1/backup").body).read)
            entries = [row.entry for rows in reader.rows() for row in rows]
            clock = read_clock(reader.own.get) if entries else NodeClock()
            assert all(clock.covers_all(entry.dots()) for entry in entries)
            counts.append(len(entries))
        has_ended.set()
        for worker in workers:
            worker.join(TIMEOUT_S)
    assert counts == sorted(counts)
    assert counts[0] < counts[-1]


@pytest.mark.long
def test_a_disk_that_fills_ends_a_slow_backup_and_takes_writes_again(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    with serving(disk_node(tmp_path)) as served:
        fill(served)
        raw = stalled(served)
        store = served.node._store
        monkeypatch.setattr(rocks_space, "free_bytes", lambda path: 0 if store._snapshots else 1 << 40)
        assert served.put("/v1/kv/new", b"x").status == 201
        rest = read_to_end(raw)
        raw.close()
    assert b"the disk is full" in rest[-200:]


@pytest.mark.long
def test_a_backup_of_a_full_disk_is_whole_although_keys_are_deleted(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """An operator wants it before he makes room."""
    with serving(disk_node(tmp_path)) as served:
        fill(served)
        monkeypatch.setattr(rocks_space, "free_bytes", lambda path: rocks_space.VALUES_BYTES_MIN - 1)
        served.put("/v1/kv/last", b"x")
        until(lambda: served.put("/v1/kv/more", b"x").status == 507)
        raw = stalled(served)
        assert served.call("DELETE", "/v1/kv/last").status == 204
        assert served.put("/v1/kv/more", b"x").status == 507
        body = _unchunked(read_to_end_of_answer(raw))
        raw.close()
    assert sum(map(len, BackupReader(io.BytesIO(body).read).rows())) == 41


def test_a_large_entry_is_sent_in_pieces(monkeypatch: pytest.MonkeyPatch) -> None:
    """Each has its own time, or a slow client would lose the connection in the middle of it."""
    sizes: list[int] = []
    write = Stream.write

    async def noted(stream: Stream, data: bytes) -> None:
        sizes.append(len(data))
        await write(stream, data)

    with serving(memory_node()) as served:
        for number in range(3):
            served.put("/v1/mv/large", b"%d" % number * 1_000_000)
        monkeypatch.setattr(Stream, "write", noted)
        body = served.get("/v1/backup").body
    [[row]] = BackupReader(io.BytesIO(body).read).rows()
    assert len(row.data) > 3_000_000
    assert max(sizes) == backup.WRITE_BYTES
    assert sum(sizes) == len(body)


def test_a_put_of_a_batch_can_name_the_moment_of_its_expiry(served: Served) -> None:
    soon = int(time.time() * 1_000) + 60_000
    lines = [
        {"op": "put", "key": "expiry", "value": "x", "expires_ms": soon},
        {"op": "get", "key": "expiry"},
        {"op": "put", "key": "expiry", "value": "x", "expires_ms": 1},
        {"op": "get", "key": "expiry"},
        {"op": "put", "key": "expiry", "value": "x", "expires_ms": 1, "ttl": 1},
        {"op": "put", "key": "expiry", "value": "x", "expires_ms": 0},
        {"op": "put", "key": "expiry", "value": "x", "expires_ms": "1"},
        {"op": "put", "key": "expiry", "value": "x", "expires_ms": 1 << 60},
    ]
    answer = served.call("POST", "/v1/batch", "\n".join(map(json.dumps, lines)).encode())
    answers = [json.loads(line) for line in answer.body.splitlines()]
    assert [answer["status"] for answer in answers] == [201, 200, 204, 404, 400, 400, 400, 400]
    assert answers[1]["expires_ms"] == soon
