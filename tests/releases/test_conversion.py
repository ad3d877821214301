"""The directories of earlier releases convert whole, or are left as they are. No test needs RocksDB."""

import os
import re
import subprocess
import sys
from collections.abc import Callable
from contextlib import closing
from pathlib import Path
from shutil import copytree

import pytest

from kvgossip.cli.main import main
from kvgossip.errors import StoreError, StoreFullError
from kvgossip.model.cluster_identity import ClusterSecret
from kvgossip.model.gc.deadline import GC_DEADLINE_MAX
from kvgossip.replica.membership.local_cluster import stored_digest_seed
from kvgossip.store.directory.checks import has_database
from kvgossip.store.directory.files import CONVERTING, DATABASE, is_engine_file
from kvgossip.store.directory.progress import Step
from kvgossip.store.sqlite import migration
from kvgossip.store.sqlite.opening import open_directory
from kvgossip.store.sqlite.repair import repair_directory
from kvgossip.store.sqlite.rocksdb_reader import RocksDirectory
from kvgossip.store.sqlite.store import SqliteStore
from kvgossip.terminal.exit_code import ExitCode
from tests.faults.conftest import need
from tests.releases.conversion import MANY, convert
from tests.releases.release import CHECKOUT, LAST_WITH_ROCKSDB, WITH_ROCKSDB, Release, unpack
from tests.store.crashes import crash_images, read_files

DAMAGED_MESSAGE = r"left unchanged.*kvgossip repair.*0\.16\.0.*peers"


@pytest.fixture
def stopped(tmp_path: Path) -> Path:
    unpack(LAST_WITH_ROCKSDB.data, tmp_path)
    return tmp_path / "stopped"


@pytest.fixture
def killed(stopped: Path) -> Path:
    """Its WAL has rows that no table has."""
    return stopped.with_name("killed")


def convert_copy(path: Path) -> dict[str, object]:
    return convert(copytree(path, path.with_name("copy")))


def check_refused(path: Path, message: str) -> None:
    before = read_files(path)
    with pytest.raises(StoreError, match=message):
        convert(path)
    assert read_files(path) == before


def other_files(path: Path) -> set[str]:
    return {name for name in read_files(path) if not is_engine_file(name)}


def edit(path: Path, pattern: str, change: Callable[[bytes], bytes]) -> None:
    """Change the largest file that matches."""
    file = max(path.glob(pattern), key=lambda file: file.stat().st_size)
    file.write_bytes(change(file.read_bytes()))


def flip_bit(data: bytes) -> bytes:
    at = len(data) // 2
    return data[:at] + bytes([data[at] ^ 1]) + data[at + 1 :]


@pytest.mark.slow
@pytest.mark.parametrize("release", WITH_ROCKSDB, ids=lambda release: release.name)
def test_every_directory_of_a_release_opens_whole(release: Release, data: Path) -> None:
    """The root is the one that the release reported, and depends on every byte of every row."""
    contents = release.read_contents()
    # Release 0.1.0 stored no seed.
    derived = ClusterSecret.derive(contents.cluster, (data / "secret").read_bytes().strip()).digest_seed
    for name in ("stopped", "killed"):
        old_meta = dict(RocksDirectory(data / name).records("meta"))
        with closing(open_directory(data / name, lambda new: stored_digest_seed(new) or derived)) as store:
            root, expected = store.tree.root, contents.directories[name]
            assert (f"{root.sum:032x}", root.row_count) == (expected.root, expected.entries)
            assert store.data_loss_reason is None
            records = {b"m" + record.encode(): value for record, value in store.scan_meta("")}
            assert records == {key: value for key, value in old_meta.items() if key.startswith(b"m")} != {}
            deadlines = store.scan_gc_deadlines(1, GC_DEADLINE_MAX, rows_max=MANY)
            old_index = {(int.from_bytes(key[1:9]), key[9:]) for key in old_meta if key.startswith(b"d")}
            assert old_index <= set(deadlines) != set()  # formats 2 and 3 had no such index
        assert not other_files(data / name)


def test_only_the_conversion_imports_the_reader() -> None:
    sources = [*(CHECKOUT / "kvgossip").rglob("*.py"), *(CHECKOUT / "bench").rglob("*.py")]
    pattern = re.compile(r"^\s*((from|import) .*rocksdb_reader|rocksdb_reader,)", re.MULTILINE)
    assert [file.name for file in sources if pattern.search(file.read_text())] == ["migration.py"]


def test_progress_is_reported_and_a_second_start_converts_nothing(killed: Path) -> None:
    first, second = [], []
    for steps in (first, second):
        open_directory(killed, stored_digest_seed, report=steps.append).close()
    assert [step.description.split()[0] for step in first if step.is_milestone] == ["converting", "converted"]
    total = LAST_WITH_ROCKSDB.read_contents().directories["killed"].entries
    assert Step(f"converting to disk format 8: writing row 257 of {total}") in first
    assert not any("convert" in step.description for step in second)


@pytest.mark.slow
def test_a_tree_with_another_seed_is_replaced(killed: Path) -> None:
    expected = convert_copy(killed)
    with closing(open_directory(killed, 12_345)) as store:
        store.check_invariants()
        assert store.tree.root != expected["root"]
    assert convert(killed) == expected


@pytest.mark.slow
def test_a_crash_at_any_step_loses_nothing(killed: Path) -> None:
    expected = convert_copy(killed)
    (killed / "node.toml").write_text("a user's file")
    old_files = read_files(killed)
    images = crash_images(killed, lambda: convert(killed))
    uncommitted = [image for image in images if (image / "CURRENT").exists()]
    assert len(uncommitted) > 5
    assert len(images) - len(uncommitted) > 20
    for image in images:
        if image in uncommitted:
            assert old_files.items() <= read_files(image).items()
        assert has_database(image)
        assert convert(image) == expected
        (image / "node.toml").unlink()
        assert not other_files(image)


# -- the WAL and the MANIFEST


@pytest.mark.slow
@pytest.mark.parametrize("tail", ["zeros", "text", "torn record", "stale records"])
@pytest.mark.parametrize("pattern", ["*.log", "MANIFEST-*"])
def test_an_unsynced_tail_is_no_loss(killed: Path, pattern: str, tail: str) -> None:
    def append(data: bytes) -> bytes:
        tails = {"zeros": bytes(5_000), "text": b"garbage" * 99, "torn record": data[:20]}
        return data + tails.get(tail, data[:4_096])

    expected = convert_copy(killed)
    edit(killed, pattern, append)
    assert convert(killed) == expected


@pytest.mark.slow
@pytest.mark.parametrize("loss", ["missing", "missing with its markers", "cut"])
def test_a_lost_wal_is_marked(killed: Path, loss: str) -> None:
    whole = convert_copy(killed)
    if loss == "cut":
        edit(killed, "*.log", lambda data: data[: len(data) // 2])
    else:
        for file in (*killed.glob("*.log"), *(killed.glob(".*") if "markers" in loss else ())):
            file.unlink()
    converted = convert(killed)
    assert ".log" in converted["loss"]
    assert converted["rows"]
    assert converted["root"] != whole["root"]


@pytest.mark.slow
def test_a_clean_stop_needs_no_wal_and_no_hidden_or_empty_file(stopped: Path) -> None:
    expected = convert_copy(stopped)
    for file in (*stopped.glob("*.log"), *stopped.glob(".*"), stopped / "LOCK"):
        file.unlink()
    assert convert(stopped) == expected


def test_an_earlier_loss_stays_marked(stopped: Path) -> None:
    (stopped / "LOST-LOG").write_text("a repair lost 3 rows")
    assert "a repair lost 3 rows" in convert(stopped)["loss"]


@pytest.mark.slow
def test_a_directory_without_current_is_not_taken_for_an_empty_one(killed: Path) -> None:
    expected = convert_copy(killed)
    (killed / "CURRENT").unlink()
    assert convert(killed) == expected
    assert not other_files(killed)


@pytest.mark.parametrize(
    ("pattern", "change"),
    [
        ("*.sst", flip_bit),
        ("*.sst", lambda data: data[:-1]),
        ("*.sst", lambda data: b""),
        ("*.log", flip_bit),
        ("*.log", lambda data: bytes(4_096) + data[4_096:]),
        ("MANIFEST-*", flip_bit),
        ("MANIFEST-*", lambda data: data[: len(data) // 2]),
        ("CURRENT", lambda data: b"MANIFEST-999999\n"),
        ("CURRENT", lambda data: b""),
    ],
)
def test_a_damaged_directory_is_left_as_it_is(killed: Path, pattern: str, change) -> None:
    edit(killed, pattern, change)
    check_refused(killed, DAMAGED_MESSAGE)


def test_damage_in_a_wal_without_markers_is_told_from_a_tail(killed: Path) -> None:
    for file in killed.glob(".*"):
        file.unlink()
    edit(killed, "*.log", lambda data: flip_bit(data[:100]) + data[100:])
    check_refused(killed, DAMAGED_MESSAGE)


@pytest.mark.slow
@pytest.mark.parametrize("name", ["stopped", "killed"])
def test_a_manifest_without_its_end_never_loses_rows_silently(stopped: Path, name: str) -> None:
    """Without ``CLOSED.txt``, only the other files show what is missing."""
    path = stopped.with_name(name)
    (path / "CLOSED.txt").unlink(missing_ok=True)
    expected = [*RocksDirectory(path).records("entries")]
    [manifest] = path.glob("MANIFEST-*")
    data, end, refusals = manifest.read_bytes(), 0, 0
    while end < len(data):
        for size in (end, end + 3):
            manifest.write_bytes(data[:size])
            try:
                old = RocksDirectory(path)
            except ValueError:
                refusals += 1
            else:
                assert [*old.records("entries")] == expected, size
        end += 7 + int.from_bytes(data[end + 4 : end + 6], "little")
    assert refusals > 10


def test_a_missing_table_is_damage(killed: Path) -> None:
    min(killed.glob("*.sst")).unlink()
    check_refused(killed, DAMAGED_MESSAGE)


def test_rows_that_disagree_with_the_old_root_are_damage(killed: Path, monkeypatch) -> None:
    records = RocksDirectory.records
    monkeypatch.setattr(
        RocksDirectory, "records", lambda old, name: [*records(old, name)][name == "entries" :]
    )
    check_refused(killed, "Merkle root")


@pytest.mark.slow
@pytest.mark.parametrize(
    ("method", "part"),
    [("scan", "rows"), ("scan_meta", "metadata"), ("scan_hashes", "digests"), ("scan_gc_deadlines", "GC")],
)
def test_a_wrong_copy_is_not_installed(killed: Path, monkeypatch, method: str, part: str) -> None:
    read = getattr(SqliteStore, method)
    monkeypatch.setattr(SqliteStore, method, lambda *args, **keywords: [*read(*args, **keywords)][1:])
    check_refused(killed, f"copy .* {part}")


# -- the surroundings


def test_too_little_space_is_reported_with_the_amount(killed: Path, monkeypatch) -> None:
    monkeypatch.setattr(migration, "free_bytes", lambda path: 1_234)
    check_refused(killed, r"needs [\d,]{7,} bytes of free space, and the disk has 1,234")


def test_a_disk_that_fills_up_meanwhile_leaves_the_old_files(killed: Path, monkeypatch) -> None:
    def refuse(*_: object) -> None:
        raise StoreFullError("full")

    monkeypatch.setattr(SqliteStore, "insert", refuse)
    check_refused(killed, "unchanged.* disk filled")


def test_a_directory_that_an_earlier_release_has_open_is_refused(killed: Path) -> None:
    holder = "import fcntl, sys; fcntl.lockf(file := open('LOCK', 'a'), fcntl.LOCK_EX); print(); input()"
    pipes = {"stdin": subprocess.PIPE, "stdout": subprocess.PIPE}
    with subprocess.Popen([sys.executable, "-uc", holder], cwd=killed, **pipes) as node:
        node.stdout.readline()
        check_refused(killed, "in use")
        node.stdin.write(b"\n")


@pytest.mark.slow
def test_files_that_are_not_ours_stay(killed: Path) -> None:
    expected = convert_copy(killed)
    names = ["20270103.log", "000001.log", "000095.log", "7.log", "2027.sst", "notes", "secret"]
    files = dict.fromkeys([*names, "DAMAGED/000004.sst", f"{CONVERTING}/LOG"], b"a line of text\n")
    for name, data in files.items():
        (killed / name).parent.mkdir(exist_ok=True)
        (killed / name).write_bytes(data)
    assert convert(killed) == convert(killed) == expected
    assert files.items() <= read_files(killed).items()


def test_another_programs_database_is_refused(killed: Path) -> None:
    for file in killed.glob("OPTIONS-*"):
        file.write_text(file.read_text().replace("atomic_flush=true", "atomic_flush=false"))
    check_refused(killed, "another program's database")


def test_an_old_directory_that_was_copied_over_a_converted_one_is_refused(killed: Path) -> None:
    convert(killed)
    copytree(killed.with_name("stopped"), killed, dirs_exist_ok=True)
    check_refused(killed, "both .* earlier")


def test_an_unfinished_restore_is_refused(killed: Path) -> None:
    (killed / "RESTORING").touch()
    check_refused(killed, "unfinished restore")


@pytest.mark.slow
@pytest.mark.parametrize("phase", ["copying", "COMPLETE", "SWAPPING"])
def test_an_interrupted_repair_of_an_earlier_release_is_finished(
    stopped: Path, killed: Path, phase: str
) -> None:
    expected = convert_copy(stopped if phase == "copying" else killed)
    if phase == "SWAPPING":
        (stopped.parent / "moved").mkdir()
        stopped.rename(stopped.parent / "moved" / "DAMAGED")
        (stopped.parent / "moved").rename(stopped)
    killed.rename(stopped / "REPAIRED")
    if phase != "copying":
        (stopped / "REPAIRED" / phase).touch()
    if phase == "SWAPPING":
        (stopped / "REPAIRED" / "CURRENT").rename(stopped / "CURRENT")
    assert convert(stopped) == expected
    assert not (stopped / "REPAIRED").exists()
    assert (stopped / "DAMAGED" / "CURRENT").exists() == (phase != "copying")


def test_checks_and_repairs_do_not_convert(killed: Path) -> None:
    before, cluster = read_files(killed), LAST_WITH_ROCKSDB.read_contents().cluster
    flags = ["serve", "--data-dir", str(killed), "--listen", "127.0.0.1:0", "--peer-listen", "127.0.0.1:0"]
    assert main([*flags, "--cluster", cluster, "--print-config"]) == ExitCode.OK
    with pytest.raises(StoreError, match=r"repair .* kvgossip 0\.16\.0"):
        repair_directory(killed)
    assert read_files(killed) == before


def test_a_node_of_another_cluster_converts_nothing(killed: Path) -> None:
    def refuse(_: SqliteStore) -> int:
        raise StoreError("the data of another cluster")

    before = read_files(killed)
    with pytest.raises(StoreError, match="another cluster"):
        open_directory(killed, refuse)
    assert read_files(killed) == before


@pytest.mark.slow
def test_root_hands_the_files_over_before_it_commits(killed: Path) -> None:
    def check_owners(step: Step) -> None:
        if step.description.startswith("converted"):
            files = {file.name: file.stat() for file in (killed, *killed.rglob("*"))}
            assert "OLD-FILES" not in files or files.pop("OLD-FILES").st_mode & 0o004
            owners.append({status.st_uid for status in files.values()})

    need(root=True)
    owners: list[set[int]] = []
    for file in (killed, *killed.iterdir()):
        os.chown(file, 4_321, 4_321)
    open_directory(killed, stored_digest_seed, report=check_owners).close()
    check_owners(Step("converted"))
    assert owners == [{4_321}, {4_321}]
    assert (killed / DATABASE).stat().st_mode & 0o777 == 0o600
