"""The current code reads the backups and exports that a release made of its stored data directory."""

import time
from contextlib import closing
from dataclasses import replace
from pathlib import Path

import pytest

from kvgossip.cli.main import main
from kvgossip.lab.local_cluster import NodeProcess
from kvgossip.terminal.exit_code import ExitCode
from tests.faults.calls import Client
from tests.releases.nodes import MixedCluster
from tests.releases.release import (
    CURRENT,
    LAST,
    LAST_WITH_ROCKSDB,
    RELEASES,
    THIRD,
    Release,
    cases_of,
    unpack,
)
from tests.releases.visible_state import Directory, read_row, take_reading
from tests.waiting import DEADLINE_S

pytestmark = pytest.mark.slow

WITH_BACKUPS = RELEASES[1:]
"""The first release had neither command."""


@pytest.mark.parametrize(
    "old", cases_of(WITH_BACKUPS, in_ci=(WITH_BACKUPS[0], THIRD, LAST_WITH_ROCKSDB, LAST))
)
def test_the_backup_and_the_export_of_a_release_restore_all_its_data(
    old: Release,
    shared: Path,
    tmp_path: Path,
) -> None:
    released, contents = old.build(shared), old.read_contents()
    unpack(old.data, tmp_path)
    backup, export, secret = tmp_path / "backup", tmp_path / "export", tmp_path / "secret"
    with MixedCluster(contents.cluster, tmp_path, secret) as cluster:
        node = cluster.add("killed", released)
        node.wait_ready(DEADLINE_S)
        released.run("-m", "kvgossip", "backup", backup, "--url", node.url)
        export.write_text(released.run("-m", "kvgossip", "export", "--url", node.url))

    flags = ["--into", str(tmp_path / "restored"), "--new-cluster", "restored", "--yes"]
    assert main(["restore", str(backup), *flags]) == ExitCode.OK
    with (
        MixedCluster("restored", tmp_path, secret) as first,
        MixedCluster("other", tmp_path, secret) as second,
    ):
        restored, imported = first.add("restored", CURRENT), second.add("imported", CURRENT)
        first.wait_converged()
        second.wait_converged()
        check_values(restored, contents.directories["killed"])

        assert main(["diff", str(export), "--url", restored.url]) == ExitCode.OK
        assert main(["diff", str(export), "--url", imported.url]) == ExitCode.CONFLICT
        assert main(["import", str(export), "--url", imported.url]) == ExitCode.OK
        assert main(["diff", str(export), "--url", imported.url]) == ExitCode.OK
        if old.has_ttl_histories:  # earlier exports do not tell a collection's TTL from its elements'
            assert main(["diff", restored.url, "--url", imported.url]) == ExitCode.OK


def check_values(node: NodeProcess, directory: Directory) -> None:
    """Compare everything but the ETags, which depend on the cluster, and the tombstones."""
    now_ms = time.time_ns() // 1_000_000
    with closing(Client(node)) as client:
        for row in directory.rows:
            assert read_row(client, row.kind, row.key).values == row.at(now_ms).values, row.key
        for reading in directory.readings:
            assert replace(take_reading(client, reading.target), etag=reading.etag) == reading
