"""``/v1/backup`` with concurrent writes, stalled clients, a full disk and node shutdown."""

import io
import json
import socket
import threading
import time
from pathlib import Path

import pytest

from kvgossip.api.admin import backup
from kvgossip.api.http_server import response_writer
from kvgossip.api.streaming_response import StreamingResponse
from kvgossip.errors import BackupError
from kvgossip.model.causality.node_clock import NodeClock
from kvgossip.replica.writes.metadata import read_clock
from kvgossip.store.backup_format import BackupReader
from kvgossip.store.sqlite import commits, space
from tests.api.server import RunningServer, disk_node, memory_node, read_to_end, serving
from tests.waiting import DEADLINE_S, until

VALUE = b"x" * 500_000
REQUEST = b"GET /v1/backup HTTP/1.1\r\nHost: x\r\n\r\n"


def fill(server: RunningServer) -> None:
    """Store more data than fits in the socket buffers."""
    for number in range(40):
        server.put(f"/v1/kv/large/{number:02}", VALUE)


def stalled_backup_client(server: RunningServer) -> socket.socket:
    """Request a backup and read only the start of the response."""
    sock = socket.socket()
    sock.setsockopt(socket.SOL_SOCKET, socket.SO_RCVBUF, 4096)
    sock.settimeout(DEADLINE_S)
    sock.connect(("127.0.0.1", server.port))
    sock.sendall(REQUEST)
    assert sock.recv(12) == b"HTTP/1.1 200"
    return sock


@pytest.mark.slow
def test_backup_is_point_in_time_while_node_keeps_serving() -> None:
    with serving(memory_node()) as server:
        fill(server)
        sock = stalled_backup_client(server)
        for number in range(40):
            server.put(f"/v1/kv/large/{number:02}", b"later")
        server.put("/v1/kv/new", b"later")
        assert server.get("/v1/kv/new").body == b"later"
        body = _decode_chunked(read_chunked_response(sock))
        sock.close()
    reader = BackupReader(io.BytesIO(body).read)
    entries = [entry for rows in reader.rows() for _, _, entry in rows]
    assert len(entries) == 40
    assert all(entry.value.body == VALUE for entry in entries)


def read_chunked_response(sock: socket.socket) -> bytes:
    parts = []
    while not (parts and parts[-1].endswith(b"0\r\n\r\n")):
        parts.append(sock.recv(1 << 20))
        assert parts[-1]
    return b"".join(parts)


def _decode_chunked(response: bytes) -> bytes:
    """Decode the body of a response whose first bytes have already been read."""
    _, _, rest = response.partition(b"\r\n\r\n")
    parts = []
    while rest:
        length, _, rest = rest.partition(b"\r\n")
        size = int(length, 16)
        parts.append(rest[:size])
        rest = rest[size + 2 :]
    return b"".join(parts)


@pytest.mark.slow
def test_disconnect_releases_snapshot(tmp_path: Path) -> None:
    with serving(disk_node(tmp_path)) as server:
        fill(server)
        with stalled_backup_client(server):
            assert server.node._store._database.snapshots
        until(lambda: server.node.backups.open_count == 0)
        assert not server.node._store._database.snapshots


@pytest.mark.slow
def test_a_client_that_stops_reading_loses_the_connection(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(response_writer, "WRITE_TIMEOUT_S", 0.2)
    with serving(memory_node()) as server:
        fill(server)
        sock = stalled_backup_client(server)
        until(lambda: server.node.backups.open_count == 0)
        sock.close()


@pytest.mark.slow
def test_concurrent_backups_are_limited() -> None:
    with serving(memory_node()) as server:
        fill(server)
        open_ = [stalled_backup_client(server) for _ in range(backup.BACKUPS_MAX)]
        rejected = server.get("/v1/backup")
        assert (rejected.status, rejected.problem) == (503, "too-many-backups")
        assert "retry-after" in rejected.headers
        for sock in open_:
            sock.close()
        until(lambda: server.node.backups.open_count == 0)
        assert server.get("/v1/backup").status == 200


@pytest.mark.slow
def test_backup_records_that_node_was_stopped() -> None:
    with serving(memory_node()) as server:
        fill(server)
        sock = stalled_backup_client(server)
        server.node._is_stopping = True
        rest = read_to_end(sock)
        server.node._is_stopping = False
        sock.close()
    assert rest.endswith(b"the node was stopped\r\n")  # and the last chunk, which is empty, is missing
    body = _decode_chunked(rest + b"0\r\n\r\n")
    with pytest.raises(BackupError, match="the node was stopped"):
        for _ in BackupReader(io.BytesIO(body).read).rows():
            pass


@pytest.mark.slow
def test_a_backup_taken_while_clients_write_has_a_clock_that_covers_every_entry(tmp_path: Path) -> None:
    with serving(disk_node(tmp_path)) as server:
        has_ended = threading.Event()

        def write(worker: int) -> None:
            number = 0
            while not has_ended.is_set():
                server.put(f"/v1/{('kv', 'mv')[number % 2]}/{worker}/{number // 2}", b"x")
                number += 1

        workers = [threading.Thread(target=write, args=(worker,)) for worker in range(4)]
        for worker in workers:
            worker.start()
        counts = []
        for _ in range(20):
            reader = BackupReader(io.BytesIO(server.get("/v1/backup").body).read)
            entries = [row.entry for rows in reader.rows() for row in rows]
            clock = read_clock(reader.meta.get) if entries else NodeClock()
            assert all(clock.covers_all(entry.dots()) for entry in entries)
            counts.append(len(entries))
        has_ended.set()
        for worker in workers:
            worker.join(DEADLINE_S)
    assert counts == sorted(counts)
    assert counts[0] < counts[-1]


@pytest.mark.slow
def test_filling_disk_aborts_slow_backup_to_accept_writes(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(commits, "CHECK_INTERVAL_S", 0.0)
    with serving(disk_node(tmp_path)) as server:
        fill(server)
        sock = stalled_backup_client(server)
        store = server.node._store
        monkeypatch.setattr(space, "free_bytes", lambda path: 0 if store._database.snapshots else 1 << 40)
        assert server.put("/v1/kv/new", b"x").status == 201
        rest = read_to_end(sock)
        sock.close()
    assert b"the disk is full" in rest[-200:]


@pytest.mark.slow
def test_backup_of_full_disk_completes_despite_deletes(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """An operator will want a backup before freeing space."""
    with serving(disk_node(tmp_path)) as server:
        fill(server)
        monkeypatch.setattr(space, "free_bytes", lambda path: space.VALUES_BYTES_MIN - 1)
        server.put("/v1/kv/last", b"x")
        until(lambda: server.put("/v1/kv/last", b"x").status == 507)
        sock = stalled_backup_client(server)
        assert server.call("DELETE", "/v1/kv/last").status == 204
        assert server.put("/v1/kv/more", b"x").status == 507
        body = _decode_chunked(read_chunked_response(sock))
        sock.close()
    assert sum(map(len, BackupReader(io.BytesIO(body).read).rows())) == 41


def test_a_large_entry_is_sent_in_pieces(monkeypatch: pytest.MonkeyPatch) -> None:
    """Each piece has its own timeout, or a slow client would be disconnected mid-entry."""
    sizes: list[int] = []
    write = StreamingResponse.write

    async def recording_write(stream: StreamingResponse, data: bytes) -> None:
        sizes.append(len(data))
        await write(stream, data)

    with serving(memory_node()) as server:
        for number in range(3):
            server.put("/v1/mv/large", b"%d" % number * 1_000_000)
        monkeypatch.setattr(StreamingResponse, "write", recording_write)
        body = server.get("/v1/backup").body
    [[row]] = BackupReader(io.BytesIO(body).read).rows()
    assert len(row.data) > 3_000_000
    assert max(sizes) == backup.WRITE_BYTES
    assert sum(sizes) == len(body)


def test_batch_put_accepts_absolute_expiry(server: RunningServer) -> None:
    soon = int(time.time() * 1_000) + 60_000
    lines = [
        {"op": "put", "key": "expiry", "value": "x", "expires_ms": soon},
        {"op": "get", "key": "expiry"},
        {"op": "put", "key": "expiry", "value": "x", "expires_ms": 10**12},
        {"op": "get", "key": "expiry"},
        {"op": "put", "key": "expiry", "value": "x", "expires_ms": 1, "ttl": 1},
        {"op": "put", "key": "expiry", "value": "x", "expires_ms": 0},
        {"op": "put", "key": "expiry", "value": "x", "expires_ms": "1"},
        {"op": "put", "key": "expiry", "value": "x", "expires_ms": 1 << 60},
    ]
    response = server.call("POST", "/v1/batch", "\n".join(map(json.dumps, lines)).encode())
    responses = [json.loads(line) for line in response.body.splitlines()]
    assert [response["status"] for response in responses] == [201, 200, 204, 404, 400, 400, 400, 400]
    assert responses[1]["expires_ms"] == soon


@pytest.mark.parametrize("operation", [{"op": "add", "add": 1}, {"op": "touch"}])
def test_batch_line_with_two_expiries_changes_nothing(server: RunningServer, operation: dict) -> None:
    key, soon = f"two-expiries-{operation['op']}", int(time.time() * 1_000) + 60_000
    lines = [
        {"op": "add", "key": key, "add": 1},
        {**operation, "key": key, "expires_ms": soon, "ttl": 60},
        {"op": "get", "key": key},
        {**operation, "key": key, "expires_ms": soon},
    ]
    response = server.call("POST", "/v1/batch", "\n".join(map(json.dumps, lines)).encode())
    _, both, unchanged, single = map(json.loads, response.body.splitlines())
    assert (both["status"], unchanged["value_base64"]) == (400, "MQ==")
    assert "expires_ms" not in unchanged
    assert single["status"] < 300
