"""The bytes of a backup: every change of them is noticed, and those of the first version stay readable.

python -m tests.store.test_backup_format      writes the golden file. Only for a new format, under a new name.
"""

import io
from collections.abc import Mapping
from pathlib import Path
from random import Random

import pytest

from kvgossip.errors import BackupError
from kvgossip.model.causality.dot import Dot
from kvgossip.model.causality.hlc import Stamp
from kvgossip.model.causality.node_clock import NodeClock
from kvgossip.model.causality.version_vector import VersionVector
from kvgossip.model.crdt.entry import Entry
from kvgossip.model.crdt.lww_register import LwwRegister
from kvgossip.model.crdt.mv_register import MvRegister, Sibling
from kvgossip.model.crdt.value import Value
from kvgossip.model.encoding.entries import decode_clock, encode_clock, encode_entry
from kvgossip.model.encoding.members import decode_member, encode_member
from kvgossip.model.ids import Address, Generation, Key, Kind, ReplicaId, make_key
from kvgossip.model.member import Member, MemberClaim, MemberRow
from kvgossip.store.backup_format import SIGNATURE, About, BackupReader, BackupWriter, SavedRow

GOLDEN = Path(__file__).parent / "golden.kvgossip"

ONE, TWO = ReplicaId(1), ReplicaId(2)
ABOUT = About(1_700_000_000_000, "n1", "0000000000000001", "0.1.0", "test", "00" * 15 + "07", 604_800_000)
ENTRIES: dict[Key, Entry] = {
    make_key(Kind.KV, b"deleted"): LwwRegister(Dot(ONE, 3), Stamp(3 << 16), None),
    make_key(Kind.KV, "ü/text".encode()): LwwRegister(
        Dot(ONE, 1), Stamp(1 << 16), Value(b"on", "text/plain", 32_000_000_000_000)
    ),
    make_key(Kind.MV, b"cart"): MvRegister(
        VersionVector({ONE: ((1, 4),), TWO: ((1, 1), (5, 6))}),
        (
            Sibling(Dot(ONE, 4), Stamp(4 << 16), Value(b"milk")),
            Sibling(Dot(TWO, 1), Stamp(5 << 16), Value(b"eggs", "text/plain")),
        ),
    ),
}
MEMBER = MemberRow(
    Member(ONE, Generation(2), 1, "n1", Address("a:7701"), "http://a:7700", "0.1.0", "z", 2, (("k", "v"),)),
    MemberClaim(Generation(2), 3),
    0,
)
CLOCK = NodeClock({ONE: ((1, 4),), TWO: ((1, 1), (5, 6))})
OWN = {"clock": encode_clock(CLOCK), "member/0000000000000001": encode_member(MEMBER), "stamp": bytes(8)}


def made(
    rows_at_once: int = 2,
    *,
    about: About = ABOUT,
    own: Mapping[str, bytes] = OWN,
    entries: Mapping[Key, Entry] = ENTRIES,
) -> bytes:
    writer = BackupWriter()
    rows = [(key, encode_entry(entry)) for key, entry in entries.items()]
    parts = [writer.begin(about, own.items())]
    parts += [writer.rows(rows[at : at + rows_at_once]) for at in range(0, len(rows), rows_at_once)]
    return b"".join([*parts, writer.end()])


def read(data: bytes) -> tuple[BackupReader, list[SavedRow]]:
    reader = BackupReader(io.BytesIO(data).read)
    return reader, [row for rows in reader.rows() for row in rows]


def test_a_backup_of_the_first_version_is_read() -> None:
    """If this fails, the backups that people have are lost. Change the reader, not the file."""
    reader, rows = read(GOLDEN.read_bytes())
    assert reader.about == ABOUT
    assert {key: entry for key, _, entry in rows} == ENTRIES
    assert decode_clock(reader.own["clock"]) == CLOCK
    assert decode_member(reader.own["member/0000000000000001"]) == MEMBER


def test_this_version_writes_the_same_bytes() -> None:
    assert made() == GOLDEN.read_bytes()


def test_a_backup_that_was_cut_anywhere_is_refused() -> None:
    whole = made()
    for length in range(len(whole)):
        with pytest.raises(BackupError):
            read(whole[:length])


def test_a_backup_with_one_changed_bit_is_refused() -> None:
    whole = made()
    for place in range(len(whole)):
        changed = bytearray(whole)
        changed[place] ^= 1 << place % 8
        with pytest.raises(BackupError):
            read(bytes(changed))


def test_a_damaged_length_is_noticed_before_that_many_bytes_are_read() -> None:
    damaged = bytearray(made())
    damaged[len(SIGNATURE) + 2] ^= 1  # behind the format and the kind of the first part: 16 MiB more
    source, asked = io.BytesIO(damaged), []

    def read(count: int) -> bytes:
        asked.append(count)
        return source.read(count)

    with pytest.raises(BackupError, match="it is damaged at byte 14"):
        BackupReader(read)
    assert max(asked) < 100


def test_parts_that_are_missing_doubled_or_misplaced_are_noticed() -> None:
    rng = Random(1)
    writer = BackupWriter()
    rows = [(key, encode_entry(entry)) for key, entry in ENTRIES.items()]
    start, parts = writer.begin(ABOUT, OWN.items()), [writer.rows([row]) for row in rows]
    end = writer.end()
    assert read(start + b"".join(parts) + end)[0].row_count == 3
    for chosen in ([0, 1], [1, 2], [0, 0, 1, 2], [1, 0, 2], rng.sample(range(3), 2)):
        with pytest.raises(BackupError):
            read(start + b"".join(parts[number] for number in chosen) + end)


@pytest.mark.parametrize(
    ("key", "data", "reason"),
    [
        (b"\x09x", b"", "not a key"),
        (b"\x01x", b"\x01", "cannot be read"),
        (b"\x01", encode_entry(LwwRegister(Dot(ONE, 1), Stamp(1), None)), "cannot be read"),
    ],
    ids=["no-key", "no-entry", "no-name"],
)
def test_an_entry_that_is_none_is_named(key: bytes, data: bytes, reason: str) -> None:
    writer = BackupWriter()
    with pytest.raises(BackupError, match=reason):
        read(writer.begin(ABOUT, ()) + writer.rows([(Key(key), data)]) + writer.end())


def test_keys_out_of_order_are_refused() -> None:
    data = encode_entry(LwwRegister(Dot(ONE, 1), Stamp(1), None))
    for names in (b"ba", b"aa"):
        writer = BackupWriter()
        rows = [(make_key(Kind.KV, bytes([name])), data) for name in names]
        with pytest.raises(BackupError, match="order"):
            read(writer.begin(ABOUT, ()) + writer.rows(rows) + writer.end())


def test_a_node_that_could_not_go_on_says_why() -> None:
    writer = BackupWriter()
    with pytest.raises(BackupError, match="the node was stopped"):
        read(writer.begin(ABOUT, ()) + writer.fail("the node was stopped"))


if __name__ == "__main__":
    GOLDEN.write_bytes(made())
