"""The contents of the golden backup, and backups that differ from it."""

from collections.abc import Mapping
from pathlib import Path

from kvgossip.model.causality.dot import Dot
from kvgossip.model.causality.hlc import Timestamp
from kvgossip.model.causality.node_clock import NodeClock
from kvgossip.model.causality.version_vector import VersionVector
from kvgossip.model.crdt.entry import Entry
from kvgossip.model.crdt.lww_register import LwwRegister
from kvgossip.model.crdt.mv_register import MvRegister, Sibling
from kvgossip.model.crdt.value import Value
from kvgossip.model.encoding.entries import encode_clock, encode_entry
from kvgossip.model.encoding.members import encode_member
from kvgossip.model.ids import Address, Generation, Key, Kind, ReplicaId, make_key
from kvgossip.model.member import Member, MemberClaim, MemberRow
from kvgossip.store.backup_format import About, BackupWriter

GOLDEN = Path(__file__).parent / "golden.kvgossip"
ONE, TWO = ReplicaId(1), ReplicaId(2)
ABOUT = About(1_700_000_000_000, "n1", "0000000000000001", "0.1.0", "test", "00" * 15 + "07", 604_800_000)
ENTRIES: dict[Key, Entry] = {
    make_key(Kind.KV, b"deleted"): LwwRegister(Dot(ONE, 3), Timestamp(3 << 16), None),
    make_key(Kind.KV, "ü/text".encode()): LwwRegister(
        Dot(ONE, 1), Timestamp(1 << 16), Value(b"on", "text/plain", 32_000_000_000_000)
    ),
    make_key(Kind.MV, b"cart"): MvRegister(
        VersionVector({ONE: ((1, 4),), TWO: ((1, 1), (5, 6))}),
        (
            Sibling(Dot(ONE, 4), Timestamp(4 << 16), Value(b"milk")),
            Sibling(Dot(TWO, 1), Timestamp(5 << 16), Value(b"eggs", "text/plain")),
        ),
    ),
}
MEMBER = MemberRow(
    Member(ONE, Generation(2), 1, "n1", Address("a:7701"), "http://a:7700", "0.1.0", "z", 2, (("k", "v"),)),
    MemberClaim(Generation(2), 3),
    0,
)
CLOCK = NodeClock({ONE: ((1, 4),), TWO: ((1, 1), (5, 6))})
META = {"clock": encode_clock(CLOCK), "member/0000000000000001": encode_member(MEMBER), "stamp": bytes(8)}


def make_backup(
    rows_at_once: int = 2,
    *,
    about: About = ABOUT,
    meta: Mapping[str, bytes] = META,
    entries: Mapping[Key, Entry] = ENTRIES,
) -> bytes:
    writer = BackupWriter()
    rows = [(key, encode_entry(entry)) for key, entry in entries.items()]
    blocks = [writer.begin(about, meta.items())]
    blocks += [writer.rows(rows[at : at + rows_at_once]) for at in range(0, len(rows), rows_at_once)]
    return b"".join([*blocks, writer.end()])
