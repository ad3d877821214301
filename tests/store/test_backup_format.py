"""The backup format detects every modification, and its first version stays readable.

``python -m tests.store.test_backup_format`` writes the golden file. Use it only for a new format, under a new
name.
"""

import io
from random import Random

import pytest

from kvgossip.errors import BackupError
from kvgossip.model.causality.dot import Dot
from kvgossip.model.causality.hlc import Timestamp
from kvgossip.model.crdt.lww_register import LwwRegister
from kvgossip.model.encoding.entries import decode_clock, encode_entry
from kvgossip.model.encoding.members import decode_member
from kvgossip.model.ids import Key, Kind, make_key
from kvgossip.store.backup_format import SIGNATURE, BackupReader, BackupRow, BackupWriter
from tests.store.backups import ABOUT, CLOCK, ENTRIES, GOLDEN, MEMBER, META, ONE, make_backup


def read(data: bytes) -> tuple[BackupReader, list[BackupRow]]:
    reader = BackupReader(io.BytesIO(data).read)
    return reader, [row for rows in reader.rows() for row in rows]


def test_a_backup_of_the_first_version_is_read() -> None:
    """If this fails, existing backups have become unreadable. Change the reader, not the file."""
    reader, rows = read(GOLDEN.read_bytes())
    assert reader.about == ABOUT
    assert {key: entry for key, _, entry in rows} == ENTRIES
    assert decode_clock(reader.meta["clock"]) == CLOCK
    assert decode_member(reader.meta["member/0000000000000001"]) == MEMBER


def test_this_version_writes_the_same_bytes() -> None:
    assert make_backup() == GOLDEN.read_bytes()


def test_every_truncation_is_rejected() -> None:
    intact = make_backup()
    for length in range(len(intact)):
        with pytest.raises(BackupError):
            read(intact[:length])


def test_backup_with_one_changed_bit_is_rejected() -> None:
    intact = make_backup()
    for position in range(len(intact)):
        changed = bytearray(intact)
        changed[position] ^= 1 << position % 8
        with pytest.raises(BackupError):
            read(bytes(changed))


def test_a_damaged_length_is_noticed_before_that_many_bytes_are_read() -> None:
    damaged = bytearray(make_backup())
    damaged[len(SIGNATURE) + 2] ^= 1  # adds 16 MiB to the length of the first block
    source, read_sizes = io.BytesIO(damaged), []

    def read(count: int) -> bytes:
        read_sizes.append(count)
        return source.read(count)

    with pytest.raises(BackupError, match="byte 14"):
        BackupReader(read)
    assert max(read_sizes) < 100


def test_missing_duplicated_or_reordered_blocks_are_detected() -> None:
    rng = Random(1)
    writer = BackupWriter()
    rows = [(key, encode_entry(entry)) for key, entry in ENTRIES.items()]
    start, blocks = writer.begin(ABOUT, META.items()), [writer.rows([row]) for row in rows]
    end = writer.end()
    assert read(start + b"".join(blocks) + end)[0].row_count == 3
    for chosen in ([0, 1], [1, 2], [0, 0, 1, 2], [1, 0, 2], rng.sample(range(3), 2)):
        with pytest.raises(BackupError):
            read(start + b"".join(blocks[number] for number in chosen) + end)


@pytest.mark.parametrize(
    ("key", "data", "reason"),
    [
        (b"\x09x", b"", "not a key"),
        (b"\x01x", b"\x01", "cannot be read"),
        (b"\x01", encode_entry(LwwRegister(Dot(ONE, 1), Timestamp(1), None)), "cannot be read"),
    ],
    ids=["no-key", "no-entry", "no-name"],
)
def test_invalid_row_is_reported(key: bytes, data: bytes, reason: str) -> None:
    writer = BackupWriter()
    with pytest.raises(BackupError, match=reason):
        read(writer.begin(ABOUT, ()) + writer.rows([(Key(key), data)]) + writer.end())


def test_keys_out_of_order_are_rejected() -> None:
    data = encode_entry(LwwRegister(Dot(ONE, 1), Timestamp(1), None))
    for names in (b"ba", b"aa"):
        writer = BackupWriter()
        rows = [(make_key(Kind.KV, bytes([name])), data) for name in names]
        with pytest.raises(BackupError, match="order"):
            read(writer.begin(ABOUT, ()) + writer.rows(rows) + writer.end())


def test_aborted_backup_reports_the_reason() -> None:
    writer = BackupWriter()
    with pytest.raises(BackupError, match="the node was stopped"):
        read(writer.begin(ABOUT, ()) + writer.fail("the node was stopped"))


if __name__ == "__main__":
    GOLDEN.write_bytes(make_backup())
