"""``kvgossip repair`` on corrupt, intact and locked data directories."""

import sqlite3
from contextlib import closing
from dataclasses import replace
from io import StringIO
from pathlib import Path

import pytest

from kvgossip.cli.main import main
from kvgossip.runtime.node import Node
from kvgossip.runtime.telemetry.log import Log
from kvgossip.store.directory.files import DATABASE
from kvgossip.store.sqlite.opening import open_directory
from kvgossip.terminal.exit_code import ExitCode
from tests.api.server import disk_node, memory_node, serving, url_of
from tests.cli.commands import Captured
from tests.store.damage import KEYS, ROWS, fill, flip_bit_in
from tests.store.rows import SEED
from tests.waiting import until


def test_repair_lists_the_lost_rows(tmp_path: Path, capsys: Captured) -> None:
    fill(tmp_path)
    flip_bit_in(tmp_path / DATABASE, ROWS[KEYS[300]])
    assert main(["repair", "--data-dir", str(tmp_path)]) == ExitCode.OK
    out = capsys.readouterr().out
    assert "1 damaged region" in out
    assert "lost: 'k0300'" in out
    assert (tmp_path / "DAMAGED" / DATABASE).exists()


def test_a_directory_in_use_is_refused(tmp_path: Path, capsys: Captured) -> None:
    fill(tmp_path)
    store = open_directory(tmp_path, SEED)
    assert main(["repair", "--data-dir", str(tmp_path)]) == ExitCode.FAILURE
    assert "in use" in capsys.readouterr().err
    store.close()


@pytest.mark.slow
def test_a_second_repair_keeps_the_files_of_the_first(tmp_path: Path, capsys: Captured) -> None:
    fill(tmp_path)
    assert main(["repair", "--data-dir", str(tmp_path)]) == ExitCode.OK
    out, err = capsys.readouterr()
    assert (f"{len(KEYS):,} rows kept, 0 lost" in out, err) == (True, "")
    first = {file.name: file.read_bytes() for file in (tmp_path / "DAMAGED").iterdir()}
    assert main(["repair", "--data-dir", str(tmp_path)]) == ExitCode.OK
    assert {file.name: file.read_bytes() for file in (tmp_path / "DAMAGED.1").iterdir()} == first
    assert "DAMAGED.1" in capsys.readouterr().err


@pytest.mark.slow
@pytest.mark.parametrize("lost", ["cluster", "replica", "types", "clock-rest"])
def test_a_member_rejoins_with_its_rows_after_losing_a_metadata_record(tmp_path: Path, lost: str) -> None:
    with serving(memory_node("peer")) as peer:
        settings = replace(disk_node(tmp_path).settings, seeds=(str(peer.node.peer_bound),))
        check = ["check", "--members", "2", "--wait", "3m", "--url", url_of(peer)]

        def member() -> Node:
            return Node(settings, log=Log(node="n1", cluster="kvgossip", stream=StringIO()))

        peer.put("/v1/map/user?field=name", b"Ada")
        with serving(member()) as first:
            assert main(check) == ExitCode.OK
            replica = first.node.replica.status().replica
        cluster_id = peer.node.replica.peers.local_cluster.identity.id
        with closing(sqlite3.connect(tmp_path / DATABASE)) as connection, connection:
            assert connection.execute("UPDATE meta SET crc = crc + 1 WHERE name = ?", (lost,)).rowcount == 1
        assert main(["repair", "--data-dir", str(tmp_path)]) == ExitCode.OK
        with serving(member()) as repaired:
            until(lambda: repaired.get("/v1/map/user").status == 200)
            repaired.put("/v1/kv/after", b"1")
            until(lambda: peer.get("/v1/kv/after").status == 200)
            assert (
                repaired.node.replica.peers.local_cluster.identity.id
                == peer.node.replica.peers.local_cluster.identity.id
                == cluster_id
            )
            assert repaired.node.replica.group_commit.formats.has_extended_types
            assert (repaired.node.replica.status().replica != replica) == (lost in ("cluster", "replica"))
