"""``kvgossip backup`` and ``kvgossip restore``, with valid and invalid input."""

import io
import os
import signal
import socket
import subprocess
import sys
import threading
import time
from collections.abc import Iterator, Sequence
from dataclasses import replace
from pathlib import Path
from types import SimpleNamespace

import pytest

from kvgossip.api.routes import table
from kvgossip.config import SIBLINGS_MAX
from kvgossip.model.causality.dot import Dot
from kvgossip.model.causality.hlc import Timestamp
from kvgossip.model.causality.node_clock import NodeClock
from kvgossip.model.causality.version_vector import VersionVector
from kvgossip.model.crdt.mv_register import MvRegister, Sibling
from kvgossip.model.crdt.value import Value
from kvgossip.model.encoding.entries import encode_clock
from kvgossip.model.ids import Kind, make_key
from kvgossip.store.backup_format import BackupReader
from kvgossip.store.sqlite.store import SqliteStore
from kvgossip.terminal.exit_code import CommandError, ExitCode
from kvgossip.tools.data import key_writer
from kvgossip.tools.files.atomic_output import atomic_output
from kvgossip.tools.remote.batches import BatchOperation, send_batch
from kvgossip.tools.remote.client import Client
from tests.api.server import RunningServer, disk_node, serving, url_of
from tests.cli.commands import Captured, Run
from tests.node_fixtures import server_per_test
from tests.store.backups import ABOUT, GOLDEN, ONE, make_backup
from tests.suites import cases
from tests.tools.data.contents import fill, state
from tests.waiting import DEADLINE_S, until

server = server_per_test
"""A fresh node for each test, because a backup includes all keys."""


# -- backup


def test_backup_is_saved_and_verify_summarizes_it(
    run: Run, server: RunningServer, tmp_path: Path, capsys: Captured
) -> None:
    fill(server)
    file = tmp_path / "x.kvgossip"
    assert run("backup", file) == ExitCode.OK
    assert "saved 6 entries" in capsys.readouterr().out
    assert [path.name for path in tmp_path.iterdir()] == ["x.kvgossip"]
    assert file.stat().st_mode & 0o777 == 0o600
    assert run("backup", "--verify", file) == ExitCode.OK
    out = capsys.readouterr().out
    assert "n1 of cluster kvgossip" in out
    assert "3 kv keys, 2 mv keys, 1 deleted or expired; 1 member;" in out


def test_a_backup_goes_through_a_pipe(
    run: Run,
    server: RunningServer,
    capfdbinary: pytest.CaptureFixture[bytes],
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    fill(server)
    assert run("backup", "-") == ExitCode.OK
    out, err = capfdbinary.readouterr()
    assert b"saved 6 entries" in err
    monkeypatch.setattr("sys.stdin", SimpleNamespace(buffer=io.BytesIO(out)))
    assert run("backup", "--verify", "-") == ExitCode.OK


def test_a_backup_holds_no_secret(run: Run, server: RunningServer, tmp_path: Path) -> None:
    fill(server)
    run("backup", tmp_path / "x")
    raw = (tmp_path / "x").read_bytes()
    secret = server.node.secret
    for derived in (
        secret.context_key,
        secret.handshake_key,
        secret.check,
        secret.digest_seed.to_bytes(8, "big"),
    ):
        assert derived not in raw
        assert derived.hex().encode() not in raw
    with (tmp_path / "x").open("rb") as file:
        metadata = BackupReader(file.read).meta
    member = f"member/{server.node.replica.status().replica:016x}"
    assert set(metadata) == {
        "clock",
        "clock-rest",
        "clock-omissions",
        "stamp",
        "frontier",
        "frontier-heard",
        member,
    }


def test_an_old_backup_stays_until_the_new_one_is_complete(
    run: Run, tmp_path: Path, monkeypatch: pytest.MonkeyPatch, capsys: Captured
) -> None:
    file = tmp_path / "x"
    file.write_text("old")
    monkeypatch.setenv("KVGOSSIP_URL", "http://127.0.0.1:9")
    assert run("backup", file) == ExitCode.UNREACHABLE
    assert [path.name for path in tmp_path.iterdir()] == ["x"]
    assert file.read_text() == "old"


def test_interrupted_backup_leaves_no_file(
    run: Run, server: RunningServer, tmp_path: Path, monkeypatch: pytest.MonkeyPatch, capsys: Captured
) -> None:
    from kvgossip.errors import CorruptRowError
    from kvgossip.store.memory import MemorySnapshot

    def fail(*_: object, **__: object) -> None:
        raise CorruptRowError("the row x cannot be read")

    fill(server)
    monkeypatch.setattr(MemorySnapshot, "scan", fail)
    assert run("backup", tmp_path / "x") == ExitCode.FAILURE
    assert "the row x cannot be read" in capsys.readouterr().err
    assert not list(tmp_path.iterdir())


@pytest.mark.slow
def test_sigterm_during_a_backup_leaves_no_file(tmp_path: Path) -> None:
    with socket.create_server(("127.0.0.1", 0)) as node:
        url = f"http://127.0.0.1:{node.getsockname()[1]}"
        command = [sys.executable, "-m", "kvgossip", "backup", str(tmp_path / "x"), "--url", url]
        process = subprocess.Popen(command)
        connection, _ = node.accept()  # and never respond
        with connection:
            until(lambda: any(tmp_path.iterdir()))
            process.terminate()
            assert process.wait(DEADLINE_S) == 128 + signal.SIGTERM
    assert not any(tmp_path.iterdir())


@pytest.mark.parametrize(
    ("make", "reason"),
    [
        (lambda path: path.mkdir(), "is a directory"),
        (lambda path: path.symlink_to(path.parent / "none" / "x"), "No such file"),
    ],
    ids=["directory", "missing-folder"],
)
def test_invalid_target_is_reported(run: Run, tmp_path: Path, capsys: Captured, make, reason: str) -> None:
    make(tmp_path / "x")
    assert run("backup", tmp_path / "x") == ExitCode.FAILURE
    assert reason in capsys.readouterr().err


def test_a_device_is_written_and_not_replaced(run: Run, tmp_path: Path) -> None:
    pipe = tmp_path / "pipe"
    os.mkfifo(pipe)
    received: list[bytes] = []
    reader = threading.Thread(target=lambda: received.append(pipe.read_bytes()))
    reader.start()
    assert run("backup", pipe) == ExitCode.OK
    reader.join(DEADLINE_S)
    assert received[0].startswith(b"\x89kvgossip")
    assert pipe.is_fifo()


def test_backup_writes_to_a_process_substitution(run: Run) -> None:
    """As in ``kvgossip backup >(zstd > x.zst)``. The backup fits in the pipe buffer."""
    reading, writing = os.pipe()
    code = run("backup", f"/dev/fd/{writing}")
    os.close(writing)
    with os.fdopen(reading, "rb") as pipe:
        assert pipe.read().startswith(b"\x89kvgossip")
    assert code == ExitCode.OK


@pytest.mark.linux
def test_full_disk_is_reported(run: Run, server: RunningServer, capsys: Captured) -> None:
    """Every write to /dev/full fails with ENOSPC."""
    assert run("backup", "/dev/full") == ExitCode.FAILURE
    assert "No space left on device" in capsys.readouterr().err


def test_missing_endpoint_is_reported_as_an_older_release(
    run: Run, tmp_path: Path, monkeypatch: pytest.MonkeyPatch, capsys: Captured
) -> None:
    for path in ("/v1/backup", "/v1/cluster/retirement"):
        monkeypatch.delitem(table.BY_EXACT_PATH, path)
    for command in (["backup", tmp_path / "x"], ["gc"]):
        assert run(*command) == ExitCode.FAILURE
        assert "upgrade it" in capsys.readouterr().err


def test_rewind_stopped_by_a_full_disk_reports_its_progress(
    run: Run, server: RunningServer, tmp_path: Path, monkeypatch: pytest.MonkeyPatch, capsys: Captured
) -> None:
    for number in range(5):
        server.put(f"/v1/kv/k{number}", b"1")
    run("backup", tmp_path / "x")
    for number in range(5):
        server.call("DELETE", f"/v1/kv/k{number}")

    def send_only_three(client: Client, operations: Sequence[BatchOperation]) -> list[dict[str, object]]:
        problem = {
            "type": "/problems/disk-full",
            "title": "The disk is full",
            "detail": "the disk is full: so",
        }
        rejected = [{"status": 507, "problem": problem}] * (len(operations) - 3)
        return [*send_batch(client, operations[:3]), *rejected]

    monkeypatch.setattr(key_writer, "send_batch", send_only_three)
    capsys.readouterr()
    assert run("restore", tmp_path / "x", "--rollback", "--yes") == ExitCode.UNHEALTHY
    assert "put 3 keys and deleted 0" in capsys.readouterr().err
    monkeypatch.undo()
    monkeypatch.setenv("KVGOSSIP_URL", url_of(server))
    assert run("restore", tmp_path / "x", "--rollback", "--yes") == ExitCode.OK
    assert capsys.readouterr().out.startswith("put 2 keys and deleted 0; 3 unchanged since")


def damaged(backup: bytes) -> dict[str, tuple[bytes, str]]:
    return {
        "empty": (b"", "it is empty"),
        "another-program": (b"PK\x03\x04 and so on, for some bytes", "not a kvgossip backup"),
        "compressed": (b"\x1f\x8b\x08" + backup, "gzip"),
        "cut": (backup[:-1], "truncated"),
        "cut-at-the-start": (backup[:5], "truncated"),
        "without-its-end": (backup[: backup.rindex(b"E\0\0\0")], "truncated"),
        "with-more": (backup + b"\n", "extra data"),
        "lines-of-windows": (backup.replace(b"\n", b"\r\n"), "in text mode"),
        "lines-of-unix": (backup.replace(b"\r\n", b"\n"), "in text mode"),
        "with-a-mark": (b"\xef\xbb\xbf" + backup, "in text mode"),
        "as-utf-16": (b"\xff\xfe" + backup.decode("latin-1").encode("utf-16-le"), "in text mode"),
        "of-a-later-version": (backup[:13] + b"\x02" + backup[14:], "format 2"),
    }


def commands_that_read_a_backup(data_dir: Path) -> Iterator[list[object]]:
    yield ["backup", "--verify"]
    yield ["restore", "--into", data_dir]
    yield ["restore", "--rollback", "--yes"]


@cases("damage", damaged(b"E\0\0\0"), quick=3)
def test_every_command_rejects_a_corrupt_backup(
    run: Run, server: RunningServer, tmp_path: Path, capsys: Captured, damage: str
) -> None:
    fill(server)
    file = tmp_path / "x"
    run("backup", file)
    content, reason = damaged(file.read_bytes())[damage]
    file.write_bytes(content)
    before = state(server)
    for command in commands_that_read_a_backup(tmp_path / "new"):
        assert run(*command, file) == ExitCode.FAILURE
        assert reason in capsys.readouterr().err
    assert state(server) == before
    assert [path.name for path in tmp_path.iterdir()] == ["x"]


def test_unreadable_file_is_reported(run: Run, tmp_path: Path, capsys: Captured) -> None:
    for name, reason in ((tmp_path, "Is a directory"), (tmp_path / "none", "No such file")):
        assert run("backup", "--verify", name) == ExitCode.FAILURE
        assert f"{name}: {reason}" in capsys.readouterr().err


# -- restore


def test_restore_requires_exactly_one_mode(run: Run, tmp_path: Path, capsys: Captured) -> None:
    assert run("restore", tmp_path / "x") == ExitCode.USAGE
    err = capsys.readouterr().err
    assert "--into DIR creates" in err
    assert "--rollback rolls" in err
    assert run("restore", tmp_path / "x", "--rollback", "--into", tmp_path / "y") == ExitCode.USAGE
    assert run("restore", tmp_path / "x", "--into", tmp_path / "y", "--prefix", "a") == ExitCode.USAGE
    for flags, mode in (
        (("--rollback", "--new-cluster", "x"), "--into"),
        (("--into", "y", "--other-cluster"), "--rollback"),
    ):
        assert run("restore", "x", *flags) == ExitCode.USAGE
        assert f"needs {mode}" in capsys.readouterr().err


@pytest.mark.slow
def test_data_dir_variable_does_not_select_a_restore_mode(
    run: Run, server: RunningServer, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    run("backup", tmp_path / "x")
    monkeypatch.setenv("KVGOSSIP_DATA_DIR", str(tmp_path / "data"))
    assert run("restore", tmp_path / "x") == ExitCode.USAGE
    assert run("restore", tmp_path / "x", "--rollback", "--yes") == ExitCode.OK
    assert not (tmp_path / "data").exists()


def test_restore_rejects_a_non_empty_directory(
    run: Run, server: RunningServer, tmp_path: Path, capsys: Captured
) -> None:
    run("backup", tmp_path / "x")
    (tmp_path / "used").mkdir()
    (tmp_path / "used" / "letter.doc").touch()
    assert run("restore", tmp_path / "x", "--into", tmp_path / "used") == ExitCode.FAILURE
    assert "letter.doc" in capsys.readouterr().err
    assert run("restore", tmp_path / "x", "--into", tmp_path / "new") == ExitCode.OK
    assert run("restore", tmp_path / "x", "--into", tmp_path / "new") == ExitCode.FAILURE
    assert "another directory" in capsys.readouterr().err


def modify_keys(server: RunningServer) -> None:
    server.put("/v1/kv/flags/a", b"changed")
    server.call("DELETE", "/v1/kv/flags/b")
    server.put("/v1/kv/gone", b"back")
    server.put("/v1/kv/new", b"new")
    server.put("/v1/kv/session?ttl=60", b"bob")
    server.call("DELETE", "/v1/mv/cart")
    server.put("/v1/mv/one", b"beside")
    server.put("/v1/mv/new", b"new")


def test_rewind_restores_the_state_of_the_backup(
    run: Run, server: RunningServer, tmp_path: Path, capsys: Captured
) -> None:
    fill(server)
    before = state(server)
    run("backup", tmp_path / "x")
    modify_keys(server)
    changed = state(server)
    capsys.readouterr()
    assert run("restore", tmp_path / "x", "--rollback", "--dry-run") == ExitCode.OK
    out, err = capsys.readouterr()
    assert out.splitlines() == [
        "put\tkv\tflags/a",
        "put\tkv\tflags/b",
        "delete\tkv\tgone",
        "delete\tkv\tnew",
        "put\tkv\tsession",
        "put\tmv\tcart",
        "delete\tmv\tnew",
        "put\tmv\tone",
    ]
    assert "would put 5 keys and delete 3; 0 unchanged since" in err
    assert state(server) == changed
    assert run("restore", tmp_path / "x", "--rollback", "--yes") == ExitCode.OK
    assert state(server) == before
    capsys.readouterr()
    run("restore", tmp_path / "x", "--rollback", "--dry-run")
    assert capsys.readouterr().out == ""


def test_rewind_can_be_limited_to_a_prefix_or_kind(run: Run, server: RunningServer, tmp_path: Path) -> None:
    fill(server)
    before = state(server)
    run("backup", tmp_path / "x")
    modify_keys(server)
    changed = state(server)
    assert run("restore", tmp_path / "x", "--rollback", "--yes", "--prefix", "flags/") == ExitCode.OK
    flags = {name: value for name, value in before.items() if name.startswith("kv flags/")}
    assert state(server) == changed | flags
    assert run("restore", tmp_path / "x", "--rollback", "--yes", "--kind", "mv") == ExitCode.OK
    kv = {name: value for name, value in changed.items() if name.startswith("kv ")}
    assert state(server) == kv | flags | {
        name: value for name, value in before.items() if name.startswith("mv ")
    }


def test_rewind_does_not_restore_expired_values(run: Run, server: RunningServer, tmp_path: Path) -> None:
    server.put("/v1/kv/short?ttl=0.001", b"x")
    until(lambda: server.get("/v1/kv/short").status != 200, "the key has expired")
    run("backup", tmp_path / "x")
    server.put("/v1/kv/short", b"later")
    assert run("restore", tmp_path / "x", "--rollback", "--yes") == ExitCode.OK
    assert server.get("/v1/kv/short").status == 404


@pytest.mark.slow
def test_a_rewind_reads_a_pipe(run: Run, server: RunningServer, tmp_path: Path) -> None:
    fill(server)
    run("backup", tmp_path / "x")
    server.put("/v1/kv/flags/a", b"changed")
    command = [sys.executable, "-m", "kvgossip", "restore", "-", "--rollback", "--yes"]
    done = subprocess.run(
        command, input=(tmp_path / "x").read_bytes(), capture_output=True, timeout=DEADLINE_S
    )
    assert done.returncode == 0, done.stderr
    assert server.get("/v1/kv/flags/a").body == b"1"


@pytest.mark.slow
def test_a_rewind_reads_keys_that_are_too_large_for_a_batch(
    run: Run, server: RunningServer, tmp_path: Path
) -> None:
    run("backup", tmp_path / "empty")
    for number in range(4):  # each fits the value limit, but together they exceed a batch line
        server.put("/v1/mv/large", bytes([number]) * 1_040_000)
    before = state(server)
    run("backup", tmp_path / "x")
    server.put("/v1/kv/new", b"x")
    assert run("restore", tmp_path / "x", "--rollback", "--yes") == ExitCode.OK
    assert state(server) == before
    assert run("restore", tmp_path / "empty", "--rollback", "--yes") == ExitCode.OK
    assert state(server) == {}


def test_rewind_of_another_cluster_requires_the_flag(
    run: Run, server: RunningServer, tmp_path: Path, capsys: Captured
) -> None:
    file = tmp_path / "x"
    file.write_bytes(make_backup())
    server.put("/v1/kv/mine", b"1")
    before = state(server)
    assert run("restore", file, "--rollback", "--yes") == ExitCode.FAILURE
    assert "kvgossip, not test" in capsys.readouterr().err
    assert run("restore", file, "--rollback", "--dry-run") == ExitCode.OK
    out, err = capsys.readouterr()
    assert "delete\tkv\tmine" in out
    assert "different cluster" in err
    assert state(server) == before
    assert run("restore", file, "--rollback", "--yes", "--other-cluster") == ExitCode.OK
    assert server.get("/v1/kv/mine").status == 404


def merged_register(count: int, size: int) -> MvRegister:
    """Return a register with ``count`` concurrent siblings, as merges can produce."""
    siblings = [
        Sibling(Dot(ONE, number), Timestamp(number << 16), Value(b"%d " % number + bytes(size)))
        for number in range(1, count + 1)
    ]
    return MvRegister(VersionVector({ONE: ((1, count),)}), tuple(siblings))


@pytest.mark.slow
def test_rewind_skips_a_key_that_exceeds_the_client_write_limits(
    run: Run, server: RunningServer, tmp_path: Path, capsys: Captured
) -> None:
    """The first sibling would replace the stored value, and later ones would then be rejected."""
    entries = {
        make_key(Kind.MV, b"large"): merged_register(5, 1_000_000),
        make_key(Kind.MV, b"many"): merged_register(SIBLINGS_MAX + 1, 1),
    }
    clock = encode_clock(NodeClock({ONE: ((1, SIBLINGS_MAX + 1),)}))
    (tmp_path / "x").write_bytes(make_backup(meta={"clock": clock}, entries=entries))
    for name in ("large", "many"):
        server.put(f"/v1/mv/{name}", b"present")
    before = state(server)
    for flag in ("--dry-run", "--other-cluster"):
        assert run("restore", tmp_path / "x", "--rollback", "--yes", flag) == ExitCode.FAILURE
        out, err = capsys.readouterr()
        assert "had 5,000," in err
        assert f"had {SIBLINGS_MAX + 1} values" in err
        assert "put\t" not in out
        assert state(server) == before


def test_non_utf_8_prefix_gives_a_one_line_error(run: Run, tmp_path: Path, capsys: Captured) -> None:
    run("backup", tmp_path / "x")
    capsys.readouterr()
    assert run("restore", tmp_path / "x", "--rollback", "--yes", "--prefix", "a\udcff") == ExitCode.USAGE
    assert len(capsys.readouterr().err.splitlines()) == 1


@pytest.mark.parametrize(
    "metadata",
    [{}, {"clock": encode_clock(NodeClock({ONE: ((1, 2),)}))}],
    ids=["without-a-clock", "with-an-older-clock"],
)
def test_backup_with_rows_newer_than_its_clock_is_rejected(
    run: Run, tmp_path: Path, capsys: Captured, metadata: dict[str, bytes]
) -> None:
    file = tmp_path / "x"
    file.write_bytes(make_backup(meta=metadata))
    for command in commands_that_read_a_backup(tmp_path / "new"):
        assert run(*command, file) == ExitCode.FAILURE
        assert "b'deleted' is newer" in capsys.readouterr().err
    assert [path.name for path in tmp_path.iterdir()] == ["x"]


@pytest.mark.parametrize(("days", "names"), [(6, ["member/0000000000000001"]), (8, [])])
def test_members_are_not_restored_from_an_old_backup(
    run: Run, tmp_path: Path, capsys: Captured, days: int, names: list[str]
) -> None:
    taken_ms = int(time.time() * 1_000) - days * 86_400_000
    (tmp_path / "x").write_bytes(make_backup(about=replace(ABOUT, taken_ms=taken_ms)))
    assert run("restore", tmp_path / "x", "--into", tmp_path / "new") == ExitCode.OK
    assert ("with --seeds" in capsys.readouterr().out) == (not names)
    store = SqliteStore(tmp_path / "new", 7)
    assert [name for name, _ in store.scan_meta("member/")] == names
    store.close()


def test_format_1_backup_can_still_be_restored_and_rewound(
    run: Run, server: RunningServer, tmp_path: Path
) -> None:
    """If this fails, users can no longer restore their existing backups."""
    assert run("restore", GOLDEN, "--into", tmp_path / "new") == ExitCode.OK
    with serving(disk_node(tmp_path / "new", cluster=ABOUT.cluster)) as restored:
        assert restored.get("/readyz").status == 200
        restored_state = state(restored)
        assert restored.get("/v1/status").json()["cluster_id"] == ABOUT.cluster_id
    assert set(restored_state) == {"kv ü/text", "mv cart"}
    assert run("restore", GOLDEN, "--rollback", "--yes", "--other-cluster") == ExitCode.OK
    assert state(server) == restored_state


def test_a_name_with_a_trailing_slash_does_not_become_a_file(tmp_path: Path) -> None:
    with pytest.raises(CommandError, match="names a directory"), atomic_output(f"{tmp_path}/backups/"):
        pass
    assert not (tmp_path / "backups").exists()
