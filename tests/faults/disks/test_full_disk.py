"""A disk that fills up under a node, and directories that cannot be used."""

import sqlite3
import subprocess
import sys
import time
from contextlib import closing
from functools import partial
from pathlib import Path
from random import Random
from socket import create_server

import pytest

from kvgossip.cli.main import main
from kvgossip.lab.local_cluster import NodeProcess
from kvgossip.replica.commit_handler import RESTAGE_MS
from kvgossip.store.directory.files import DATABASE
from kvgossip.store.directory.limits import RESERVE_BYTES, VALUES_BYTES_MIN, free_bytes
from kvgossip.terminal.exit_code import ExitCode
from tests.cli.processes import command
from tests.faults.calls import (
    ACKNOWLEDGED,
    Client,
    Response,
    WriteLoad,
    call,
    check_writes_survive,
    members,
    put,
    status,
)
from tests.faults.conftest import MakeCluster
from tests.faults.disks.small_disks import fill, set_data_dir, small_disk
from tests.faults.forked_nodes import start_and_wait
from tests.faults.strace import injecting, need_strace
from tests.waiting import DEADLINE_S, until

pytestmark = [pytest.mark.slow, pytest.mark.root]

VALUE_BYTES = 250_000
ANYWHERE = ("--listen", "127.0.0.1:0", "--peer-listen", "127.0.0.1:0")


def test_full_disk_rejects_writes_with_507_and_recovers_when_space_returns(
    make_cluster: MakeCluster, tmp_path: Path
) -> None:
    with small_disk(tmp_path / "disk") as disk:
        node = make_cluster(1).nodes[0]
        set_data_dir(node, disk / "data")
        start_and_wait(node)
        acknowledged = {f"before{n}": f"v{n}" for n in range(20)}
        for key, value in acknowledged.items():
            assert put(node, key, value).status == 201
        filler = disk / "filler"
        fill(filler, free_bytes(disk) - RESERVE_BYTES // 2)
        for n in range(20):
            rejected = put(node, f"full{n}", "v")
            assert (rejected.status, rejected.problem) == (507, "disk-full")
        check_writes_survive(node, acknowledged)  # reads still work
        assert status(node)["entries"] == len(acknowledged)
        check_reports_full(node)
        filler.unlink()
        until(lambda: put(node, "after", "v").status == 201, "writes go on once there is space")
        acknowledged["after"] = "v"
        until(lambda: main(["status", "--url", node.url]) == ExitCode.OK, "the node is well again")

        # Fill it to the last byte, and restart.
        fill(filler, free_bytes(disk))
        assert put(node, "full", "v").status == 507
        node.kill()
        start_and_wait(node)
        check_writes_survive(node, acknowledged)  # reads still work
        rejected = put(node, "full", "v")
        assert (rejected.status, rejected.problem) == (507, "disk-full")
        ready = call(node, "GET", "/readyz")
        assert (ready.status, b"the disk is full" in ready.body) == (200, True)
        assert "its peers" in status(node)["read_only_because"]
        filler.unlink()
        until(lambda: put(node, "full", "v").status in (201, 204), "writes go on after the restart")
        assert call(node, "GET", "/readyz").body == b"ok\n"
        assert status(node)["read_only_because"] is None
        check_writes_survive(node, acknowledged)
        assert node.stop() == 0


@pytest.mark.parametrize("file", [DATABASE, f"{DATABASE}-wal"])
@pytest.mark.parametrize("is_restarted", [False, True], ids=["running", "restarted"])
def test_a_disk_that_fills_up_during_a_fold_loses_nothing(
    make_cluster: MakeCluster, tmp_path: Path, file: str, is_restarted: bool
) -> None:
    """The fold has checked the free space, and is held at a write while another program takes it all."""
    need_strace()
    with small_disk(tmp_path / "disk") as disk:
        node = make_cluster(1).nodes[0]
        set_data_dir(node, disk / "data")
        start_and_wait(node)
        with injecting(node, "pwrite64:delay_enter=600s", [file]) as is_folding:
            with WriteLoad(node, "fold", value="x" * 100_000, pause_s=0.02) as load:
                until(is_folding, "a fold is held")
            fill(disk / "filler", free_bytes(disk))
            assert free_bytes(disk) == 0
        until(lambda: put(node, "full", "v").problem == "disk-full", "writes are rejected")
        assert main(["compact", "--url", node.url]) == ExitCode.FAILURE, "the fold cannot finish"
        if is_restarted:
            node.kill()
            start_and_wait(node)
        check_writes_survive(node, load.acknowledged)
        (disk / "filler").unlink()
        until(lambda: put(node, "after", "v").status in ACKNOWLEDGED, "writes go on once there is space")
        assert main(["compact", "--url", node.url]) == ExitCode.OK
        assert (node.data_dir / DATABASE).stat().st_size > 100_000 * len(load.acknowledged)
        node.kill()
        start_and_wait(node)
        check_writes_survive(node, {**load.acknowledged, "after": "v"})
        assert "log-lost" not in node.log.read_text()


def test_node_reports_a_full_disk_as_long_as_it_rejects_client_writes(
    make_cluster: MakeCluster, tmp_path: Path
) -> None:
    """Its own records are small, and would still fit."""
    with small_disk(tmp_path / "disk") as disk:
        node = make_cluster(1).nodes[0]
        set_data_dir(node, disk / "data")
        start_and_wait(node)
        with WriteLoad(node, "large", value="x" * 500_000, pause_s=0.01) as load:
            until(lambda: load.acknowledged, "there is space")
            fill(disk / "filler", free_bytes(disk) - VALUES_BYTES_MIN + (40 << 20))
            until(lambda: len(load.rejected) > load.threads, "writes are rejected")
            for _ in range(30):  # spans three of the node's attempts to write its own records again
                check_reports_full(node)
                time.sleep(RESTAGE_MS / 10_000)
            (disk / "filler").unlink()
        assert {response.problem for response in load.rejected} == {"disk-full"}
        check_writes_survive(node, load.acknowledged)


def test_deletes_on_a_full_disk_make_room_for_new_values(make_cluster: MakeCluster, tmp_path: Path) -> None:
    """Deletes every second key of about 500 MB, without a restart or any other way to free space."""
    with small_disk(tmp_path / "disk", VALUES_BYTES_MIN + (500 << 20)) as disk:
        node = make_cluster(1).nodes[0]
        set_data_dir(node, disk / "data")
        start_and_wait(node)
        client = Client(node)
        count = 0
        while (response := put_random(client, f"k{count}")).status == 201:
            count += 1
        assert (response.status, response.problem) == (507, "disk-full")
        assert count > 1_000
        deleted = [f"k{number}" for number in range(0, count, 2)]
        kept = [f"k{number}" for number in range(1, count, 2)]
        for key in deleted:
            until(partial(is_deleted, client, key), "a delete is taken")
        for key in [f"new{number}" for number in range(400)]:
            until(partial(is_accepted, client, key), "there is room")
            kept.append(key)
        check_random(client, kept, deleted)
        client.close()
        node.kill()
        start_and_wait(node)
        client = Client(node)
        check_random(client, kept, deleted)
        client.close()


def value_of(key: str) -> bytes:
    return Random(key).randbytes(VALUE_BYTES)


def put_random(client: Client, key: str) -> Response:
    return client.call("PUT", f"/v1/kv/{key}", value_of(key))


def is_accepted(client: Client, key: str) -> bool:
    return put_random(client, key).status in ACKNOWLEDGED


def is_deleted(client: Client, key: str) -> bool:
    return client.call("DELETE", f"/v1/kv/{key}").status == 204


def check_random(client: Client, kept: list[str], deleted: list[str]) -> None:
    for key in kept:
        assert client.get(key).body == value_of(key)
    for key in deleted:
        assert client.get(key).status == 404


def check_reports_full(node: NodeProcess) -> None:
    """Check that every health endpoint and command reports the full disk."""
    assert main(["status", "--url", node.url]) == ExitCode.UNHEALTHY
    assert "free" in status(node)["read_only_because"]
    assert members(node)["n1"]["troubles"] == ["disk-full"]
    assert b"refuses writes" in call(node, "GET", "/readyz").body
    assert b'kvgossip_trouble{kind="disk-full"} 1.0' in call(node, "GET", "/metrics").body


@pytest.mark.parametrize("kind", ["unwritable", "foreign files", "foreign database", "locked", "taken port"])
def test_unusable_directory_or_port_gives_one_error_line_and_exit_code_1(
    make_cluster: MakeCluster, tmp_path: Path, kind: str
) -> None:
    flags, data_dir = ANYWHERE, tmp_path / "data"
    data_dir.mkdir()
    if kind == "unwritable":
        with small_disk(tmp_path / "disk") as disk:
            subprocess.run(["mount", "-o", "remount,ro", str(disk)], check=True)
            check_start_fails(disk / "data", flags, named=str(disk))
            check_start_fails(disk, flags, named=str(disk))
    elif kind == "foreign files":
        (data_dir / "thesis.tex").write_text("mine")
        check_start_fails(data_dir, flags, named=str(data_dir))
        assert [path.name for path in data_dir.iterdir()] == ["thesis.tex"]
    elif kind == "foreign database":
        with closing(sqlite3.connect(data_dir / DATABASE)) as database:
            database.execute("CREATE TABLE mine (a)")
        before = content(data_dir)
        check_start_fails(data_dir, flags, named="lacks the header of a kvgossip database")
        assert content(data_dir) == before
    elif kind == "locked":
        node = make_cluster(1).nodes[0]
        start_and_wait(node)
        check_start_fails(node.data_dir, flags, named=str(node.data_dir))
        assert put(node, "k", "v").status == 201  # the first node keeps serving
    else:
        with create_server(("127.0.0.1", 0)) as taken:
            address = f"127.0.0.1:{taken.getsockname()[1]}"
            check_start_fails(data_dir, ("--listen", address, "--peer-listen", "127.0.0.1:0"), named=address)
            check_start_fails(data_dir, ("--listen", "127.0.0.1:0", "--peer-listen", address), named=address)


def content(directory: Path) -> dict[str, tuple[int, bytes]]:
    """What a directory holds, and when each file was written."""
    return {path.name: (path.stat().st_mtime_ns, path.read_bytes()) for path in directory.iterdir()}


def check_start_fails(data_dir: Path, flags: tuple[str, ...], *, named: str) -> None:
    """Check that the start fails with one line, which names what cannot be used."""
    with command("serve", *flags, "--data-dir", data_dir) as process:
        out, err = process.communicate(timeout=DEADLINE_S)
    print(err, file=sys.stderr)
    assert process.returncode == 1
    assert out == ""
    assert "Traceback" not in err
    error_lines = [line for line in err.splitlines() if line.startswith("kvgossip: ")]
    assert len(error_lines) == 1
    assert named in error_lines[0]
    assert err.splitlines()[-1] == error_lines[0]
