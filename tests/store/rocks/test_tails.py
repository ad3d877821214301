"""Recovery logs and keeps what it cuts, and leaves files of an unknown format alone."""

import errno
import io
import json
import struct
from contextlib import closing
from pathlib import Path

import pytest

from kvgossip.cli.main import main
from kvgossip.errors import StoreError
from kvgossip.runtime.settings import Settings
from kvgossip.runtime.startup import open_store
from kvgossip.runtime.telemetry.log import Log
from kvgossip.store.directory.limits import VALUES_BYTES_MIN, size_divisor
from kvgossip.store.rocks.files import CURRENT, LOG_LIST, SYNCED, current_manifest
from kvgossip.store.rocks.log_format import read_records
from kvgossip.store.rocks.repair import repair_directory
from kvgossip.store.rocks.store import RocksStore
from tests.store.images import take_image
from tests.store.logs import log_of
from tests.store.rows import SEED, key, put, value

FILES = {"wal": log_of, "manifest": current_manifest}
GARBAGE = b"left by a power loss"


@pytest.fixture
def image(tmp_path: Path) -> Path:
    with closing(RocksStore(tmp_path / "live", SEED)) as store:
        for name in "abc":
            put(store, **{name: value(b"1")})
        return take_image(tmp_path / "live", tmp_path / "image")


def append(file: Path, data: bytes) -> int:
    content = file.read_bytes()
    file.write_bytes(content + data)
    return len(content)


def start(image: Path) -> list[tuple[object, ...]]:
    """Open the store as a node does, and return the cuts that it logs."""
    stream = io.StringIO()
    with closing(Log(node="a", cluster=None, stream=stream)) as log:
        store, _ = open_store(Settings(data_dir=image), [], log)
        with closing(store):
            assert store.get(key("a")) == value(b"1")
    cuts = [
        line for line in map(json.loads, stream.getvalue().splitlines()) if line["event"] == "log-truncated"
    ]
    return [(cut["file"], cut["offset"], cut["bytes"], cut.get("copy") or cut["copy_error"]) for cut in cuts]


def encode_record(kind: int) -> bytes:
    log_number = b"\4\0\0\0" if kind in (5, 131) else b""
    body, crc = bytes([kind]) + log_number + b"payload", 0xFFFF_FFFF
    for byte in body:
        crc ^= byte
        for _ in range(8):
            crc = (crc >> 1) ^ (0x82F6_3B78 * (crc & 1))
    crc ^= 0xFFFF_FFFF
    return struct.pack("<IH", ((crc >> 15 | crc << 17) + 0xA282_EAD8) & 0xFFFF_FFFF, len(b"payload")) + body


def check_refused(image: Path, message: str) -> None:
    before = {file: file.read_bytes() for file in image.iterdir()}
    for attempt in (start, repair_directory) if (image / CURRENT).exists() else (start,):
        with pytest.raises(StoreError, match=message):
            attempt(image)
        assert {file: file.read_bytes() for file in image.iterdir()} == before


def test_nothing_is_cut_from_intact_files(image: Path) -> None:
    assert start(image) == []
    assert not list(image.glob(".*-tail"))


@pytest.mark.parametrize("name", FILES)
def test_each_tail_is_logged_and_the_last_is_kept(image: Path, name: str) -> None:
    copy = image / f".{name}-tail"
    unknown_type_with_wrong_checksum = encode_record(130)[:-1] + b"?"
    for tail in (GARBAGE, unknown_type_with_wrong_checksum):
        file = FILES[name](image)
        offset = append(file, tail)
        assert start(image) == [(str(file), offset, len(tail), str(copy))]
        assert start(image) == []
        assert copy.read_bytes() == tail


@pytest.mark.parametrize("has_marker", [True, False])
def test_synced_batches_from_a_damaged_one_on_are_kept(image: Path, has_marker: bool) -> None:
    log, copy = log_of(image), image / ".wal-tail"
    record, content = list(read_records(log, verify_from=0))[-2], bytearray(log.read_bytes())
    content[record.end - 1] ^= 1
    log.write_bytes(content)
    if not has_marker:
        (image / SYNCED).unlink()
    assert start(image) == [(str(log), record.begin, len(content) - record.begin, str(copy))]
    assert copy.read_bytes() == content[record.begin :]


@pytest.mark.parametrize("is_predicted", [True, False])
def test_a_full_disk_prevents_only_the_copy(
    image: Path, is_predicted: bool, monkeypatch: pytest.MonkeyPatch
) -> None:
    def fail(*_: object) -> None:
        raise OSError(errno.EDQUOT, "Disk quota exceeded")

    if is_predicted:
        monkeypatch.setattr(
            "kvgossip.store.rocks.tails.free_bytes", lambda path: VALUES_BYTES_MIN // size_divisor(path)
        )
    else:
        monkeypatch.setattr("kvgossip.store.rocks.tails.copyfileobj", fail)
    log = log_of(image)
    offset = append(log, GARBAGE)
    error = "the disk is too full" if is_predicted else "Disk quota exceeded"
    assert start(image) == [(str(log), offset, len(GARBAGE), error)]
    assert not (image / ".wal-tail").exists()


def test_an_offline_command_warns_of_a_cut(image: Path, capsys: pytest.CaptureFixture[str]) -> None:
    append(log_of(image), GARBAGE)
    main(["repair", "--data-dir", str(image)])
    assert f"recovery cut {len(GARBAGE):,} bytes" in capsys.readouterr().err
    assert (image / "DAMAGED" / ".wal-tail").read_bytes() == GARBAGE


@pytest.mark.parametrize("name", FILES)
@pytest.mark.parametrize("kind", [5, 9, 130, 131])
def test_an_unknown_record_type_stops_the_start(image: Path, name: str, kind: int) -> None:
    file = FILES[name](image)
    offset = append(file, encode_record(kind))
    for find_file in FILES.values():
        append(find_file(image), GARBAGE)
    check_refused(image, f"{file.name} has a record of the unknown type {kind} at offset {offset:,}")


@pytest.mark.parametrize("missing", [(SYNCED, LOG_LIST), (CURRENT,)])
def test_a_wal_that_begins_with_a_newer_type_is_not_emptied(image: Path, missing: tuple[str, ...]) -> None:
    log = log_of(image)
    log.write_bytes(encode_record(130) + log.read_bytes())
    for name in missing:
        (image / name).unlink(missing_ok=True)
    check_refused(image, "unknown type 130 at offset 0")
