"""A conversion keeps a node's identity, and release 0.16.0 never uses a directory that it has committed."""

import pickle
from pathlib import Path

import pytest

from kvgossip.cli.main import main
from kvgossip.store.directory.files import CONVERTING
from kvgossip.terminal.exit_code import ExitCode
from tests.faults.calls import get, put, status
from tests.releases.conversion import convert
from tests.releases.nodes import Code, MixedCluster
from tests.releases.release import CURRENT, LAST_WITH_ROCKSDB, unpack
from tests.store.crashes import crash_images, read_files
from tests.waiting import DEADLINE_S

pytestmark = pytest.mark.slow

OPEN_EACH = """
import sys
import pickle
from pathlib import Path
from kvgossip.errors import StoreError
from kvgossip.store.rocks.store import RocksStore

for name in sys.argv[1:]:
    try:
        store = RocksStore(Path(name), 1)
    except StoreError:
        print("refused")
    else:
        print(store.tree.root.row_count)
        store.close()
"""


@pytest.fixture
def released(shared: Path) -> Code:
    return LAST_WITH_ROCKSDB.build(shared)


@pytest.mark.parametrize("ending", ["stopped", "killed"])
def test_a_converted_node_keeps_its_identity_and_writer_id(
    released: Code, cluster: MixedCluster, ending: str
) -> None:
    node = cluster.add("node", released)
    cluster.add("peer", released)
    cluster.wait_converged()
    replica, dot = status(node)["replica"], put(node, "before", "1").headers["kv-dot"]
    cluster.stop(node) if ending == "stopped" else node.kill()
    cluster.restart_all(CURRENT)
    assert (status(node)["replica"], get(node, "before").body) == (replica, b"1")
    writer, counter = put(node, "after", "2").headers["kv-dot"].replace(":", "-").split("-")
    old_writer, old_counter = dot.replace(":", "-").split("-")
    assert (writer, int(counter) > int(old_counter)) == (old_writer, True)
    log = node.log.read_text()
    assert "converted to disk" in log
    assert not [event for event in ("directory-moved", "directory-copied", "log-lost") if event in log]


def test_a_node_does_not_convert_the_directory_of_a_running_release(
    released: Code, cluster: MixedCluster, tmp_path: Path
) -> None:
    old = cluster.add("old", released)
    old.wait_ready(DEADLINE_S)
    (tmp_path / "new").symlink_to(old.data_dir)
    new = cluster.add("new", CURRENT)
    assert new.process.wait(DEADLINE_S) != 0
    assert "in use" in new.log.read_text()
    assert not (old.data_dir / CONVERTING).exists()
    assert put(old, "a", "1").status == 201


def test_0_16_0_opens_a_half_converted_directory_whole_or_not_at_all(released: Code, tmp_path: Path) -> None:
    unpack(LAST_WITH_ROCKSDB.data, tmp_path)
    path, results = tmp_path / "killed", []
    images = [*crash_images(path, lambda: results.append(convert(path))), path]
    committed = {image: read_files(image) for image in images if not (image / "CURRENT").exists()}
    assert 5 < len(committed) < len(images) - 5
    count = str(LAST_WITH_ROCKSDB.read_contents().directories["killed"].entries)
    outcomes = released.run("-c", OPEN_EACH, *images).split()
    assert outcomes == ["refused" if image in committed else count for image in images]
    for image in images:
        assert image not in committed or read_files(image) == committed[image]
        assert [convert(image)] == results


def test_a_damaged_directory_converts_after_a_repair_by_0_16_0(released: Code, tmp_path: Path) -> None:
    """The repaired directory has no Merkle tree."""
    unpack(LAST_WITH_ROCKSDB.data, tmp_path)
    [log] = (tmp_path / "killed").glob("*.log")
    log.write_bytes(log.read_bytes()[:-9] + bytes(9))
    flags = ["rename", "other", "--data-dir", str(log.parent)]
    assert main(flags) == ExitCode.FAILURE
    released.run("-m", "kvgossip", "repair", "--data-dir", log.parent)
    converted = convert(log.parent)
    assert converted["loss"] is not None
    assert len(converted["rows"]) > 250


def test_compactions_ingested_tables_range_deletes_and_large_values_convert(
    released: Code, tmp_path: Path
) -> None:
    LAST_WITH_ROCKSDB.export(tmp_path, "tests/store")
    released.run(Path(__file__).with_name("old_writer.py"), tmp_path, "1")
    expectations = sorted(tmp_path.glob("*.rows"))
    assert len(expectations) == 10
    for file in expectations:
        converted = convert(file.with_suffix(""))
        assert (converted["rows"], converted["records"]) == pickle.loads(file.read_bytes()), file.name
        assert converted["loss"] is None
