"""The bytes of a backup: a stream that shows by itself whether it is whole.

    backup = signature format part*
    part   = kind (1) length (4) check (8) check (8) payload
    kinds  : "A" about the backup: JSON, in which later versions may add fields
             "O" the node's own records: (length name length data)*, names in order
             "R" rows: (length key length data)*, keys in order over all parts
             "E" the end: the number of rows, as JSON
             "F" the node could not go on; why, as text

There is one "A", one "O", then "R" as often as needed, and "E". Lengths are big-endian, 4 bytes each. Nothing
points back, so a backup can be written to a pipe and read from one.

The first ``check`` is of kind and length, so a length is known to be right before that many bytes are read.
The second is of the payload. Each is an XXH3, seeded with the check before it. So a bit that has changed, and
a part that is missing, doubled or misplaced, are found where they are. That guards against accidents, not
against forgery.

The signature is made like that of PNG (W3C, "PNG (Third Edition)", section 5.2): a program that takes the
file for text changes it at once.

**A later version must read this format.** ``tests/store/golden.kvgossip`` was written by the first one.
"""

import json
import struct
from collections.abc import Callable, Iterable, Iterator, Mapping
from dataclasses import asdict, dataclass, fields
from typing import NamedTuple

from xxhash import xxh3_64_intdigest

from kvgossip.config import MERGED_ENTRY_BYTES_MAX
from kvgossip.errors import BackupError, EncodingError
from kvgossip.model.crdt.entry import Entry
from kvgossip.model.encoding.entries import decode_entry
from kvgossip.model.ids import Key, check_key

SIGNATURE = b"\x89kvgossip\r\n\x1a\n"
FORMAT = 1
BLOCK_BYTES_MAX = 2 * MERGED_ENTRY_BYTES_MAX
"""A part is as long as its longest row, so a greater length is damage."""

_BLOCK_HEADER = struct.Struct(">cI")
_CHECKSUMS = struct.Struct(">QQ")
_LENGTH = struct.Struct(">I")
_ABOUT, _META, _ROWS, _END, _FAILED = b"A", b"O", b"R", b"E", b"F"
_MAGIC = SIGNATURE + bytes([FORMAT])
COMPRESSION_MAGIC = {b"\x1f\x8b": "gzip", b"\x28\xb5\x2f\xfd": "zstd", b"\xfd7zXZ\0": "xz", b"BZh": "bzip2"}
"""How files of compressing programs begin."""

Read = Callable[[int], bytes]
"""Returns that many bytes, and fewer only at the end."""


@dataclass(frozen=True, slots=True)
class About:
    """What a backup says of itself. A new field needs a default: older backups lack it."""

    taken_ms: int
    """The moment that it shows, in milliseconds since 1970, by the node's corrected clock."""
    node: str
    replica: str
    software: str
    cluster: str
    cluster_id: str
    forget_after_ms: int
    """How long the cluster remembers that it has forgotten a member. Whoever introduces the members of an
    older backup may bring one back."""
    partial_because: str = ""
    """Why the node may have lacked data, to be said after "the node". Not written if it is empty."""


class BackupRow(NamedTuple):
    key: Key
    data: bytes
    entry: Entry


class BackupWriter:
    """Makes the bytes of one backup, part by part."""

    def __init__(self) -> None:
        self._checksum = 0
        self.row_count = 0

    def begin(self, about: About, meta: Iterable[tuple[str, bytes]]) -> bytes:
        """The start. ``own``: the records of the node, in order of name."""
        self._checksum = xxh3_64_intdigest(_MAGIC)
        document = asdict(about)
        if not about.partial_because:
            del document["partial_because"]
        header_json = json.dumps(document).encode()
        records = _encode_pairs((name.encode(), data) for name, data in meta)
        return _MAGIC + self._encode_block(_ABOUT, header_json) + self._encode_block(_META, records)

    def rows(self, rows: Iterable[tuple[Key, bytes]]) -> bytes:
        """Some rows, in order of key, all behind those of earlier calls."""
        pairs = list(rows)
        self.row_count += len(pairs)
        return self._encode_block(_ROWS, _encode_pairs(pairs))

    def end(self) -> bytes:
        return self._encode_block(_END, json.dumps({"rows": self.row_count}).encode())

    def fail(self, reason: str) -> bytes:
        """Instead of the rest: nobody takes this backup for a whole one."""
        return self._encode_block(_FAILED, reason.encode())

    def _encode_block(self, kind: bytes, payload: bytes) -> bytes:
        header = _BLOCK_HEADER.pack(kind, len(payload))
        header_checksum = xxh3_64_intdigest(header, self._checksum)
        self._checksum = xxh3_64_intdigest(payload, header_checksum)
        return b"".join((header, _CHECKSUMS.pack(header_checksum, self._checksum), payload))


class BackupReader:
    """Reads one backup. ``about`` and ``own`` are there at once; the rows follow."""

    def __init__(self, read: Read) -> None:
        """Raises ``BackupError`` if this is no backup, or not one that this version can read."""
        self._read = read
        self._position = 0
        self.row_count = 0
        """How many rows were read so far."""
        start = self._read_bytes(len(_MAGIC))
        if start != _MAGIC:
            raise BackupError(_explain_bad_magic(start))
        self._checksum = xxh3_64_intdigest(start)
        self.about = _decode_about(self._read_block(_ABOUT)[1])
        self.meta: Mapping[str, bytes] = {
            name.decode(): data for name, data in self._decode_pairs(self._read_block(_META)[1])
        }

    @property
    def position(self) -> int:
        """How many bytes were read so far."""
        return self._position

    def raw_rows(self) -> Iterator[list[tuple[bytes, bytes]]]:
        """The rows, as many at a time as a part has, not decoded. Raises ``BackupError``.

        Only when this has ended without an error, the backup is whole.
        """
        while True:
            kind, payload = self._read_block(_ROWS, _END)
            if kind == _END:
                break
            rows = self._decode_pairs(payload)
            self.row_count += len(rows)
            yield rows
        if payload != json.dumps({"rows": self.row_count}).encode():
            raise BackupError("it is damaged (the row count does not match its trailer)")
        if self._read(1):
            raise BackupError(f"it has extra data after its end, at byte {self._position}")

    def rows(self) -> Iterator[list[BackupRow]]:
        """``raw_rows``, each checked and decoded."""
        last = b""
        for rows in self.raw_rows():
            decoded = []
            for raw, data in rows:
                try:
                    key = check_key(raw)
                    decoded.append(BackupRow(key, data, decode_entry(key, data)))
                except EncodingError as error:
                    raise BackupError(f"the entry of {raw[1:]!r} cannot be read: {error}") from None
                if raw <= last:
                    raise BackupError(f"the entry of {raw[1:]!r} is out of order")
                last = raw
            yield decoded

    def _read_block(self, *kinds: bytes) -> tuple[bytes, bytes]:
        """The kind and the payload of the next part, which must be of one of ``kinds``."""
        offset = self._position
        header, checksums = self._read_bytes(_BLOCK_HEADER.size), self._read_bytes(_CHECKSUMS.size)
        if len(checksums) < _CHECKSUMS.size:
            raise self._truncation_error()
        kind, length = _BLOCK_HEADER.unpack(header)
        header_checksum, payload_checksum = _CHECKSUMS.unpack(checksums)
        if xxh3_64_intdigest(header, self._checksum) != header_checksum or length > BLOCK_BYTES_MAX:
            raise BackupError(f"it is damaged at byte {offset}")
        payload = self._read_bytes(length)
        if len(payload) < length:
            raise self._truncation_error()
        if xxh3_64_intdigest(payload, header_checksum) != payload_checksum:
            raise BackupError(f"it is damaged between byte {offset} and byte {self._position}")
        self._checksum = payload_checksum
        if kind == _FAILED:
            raise BackupError(f"the node could not complete it: {payload.decode(errors='replace')}")
        if kind not in kinds:
            raise BackupError(f"the block at byte {offset} is misplaced")
        return kind, payload

    def _truncation_error(self) -> BackupError:
        return BackupError(f"it is truncated at byte {self._position}")

    def _read_bytes(self, count: int) -> bytes:
        data = self._read(count)
        self._position += len(data)
        return data

    def _decode_pairs(self, payload: bytes) -> list[tuple[bytes, bytes]]:
        pairs = []
        end = 0
        try:
            while end < len(payload):
                name, end = _decode_bytes(payload, end)
                data, end = _decode_bytes(payload, end)
                pairs.append((name, data))
        except (struct.error, ValueError):
            raise BackupError(f"the block before byte {self._position} is corrupt") from None
        return pairs


def _encode_pairs(pairs: Iterable[tuple[bytes, bytes]]) -> bytes:
    pack = _LENGTH.pack
    return b"".join([part for name, data in pairs for part in (pack(len(name)), name, pack(len(data)), data)])


def _decode_bytes(payload: bytes, start: int) -> tuple[bytes, int]:
    begin = start + _LENGTH.size
    end = begin + _LENGTH.unpack_from(payload, start)[0]
    if end > len(payload):
        raise ValueError
    return payload[begin:end], end


def _decode_about(payload: bytes) -> About:
    """Fields of later versions are ignored."""
    try:
        document = json.loads(payload)
        return About(
            **{field.name: document[field.name] for field in fields(About) if field.name in document}
        )
    except (ValueError, TypeError):
        raise BackupError("its header is corrupt") from None


def _explain_bad_magic(start: bytes) -> str:
    """Why this is not the start of a backup that this version reads."""
    if not start:
        return "it is empty"
    if start.startswith(SIGNATURE) and len(start) == len(_MAGIC):
        return f"it has format {start[-1]}, but this version reads {FORMAT}; use the version that created it"
    for magic, program in COMPRESSION_MAGIC.items():
        if start.startswith(magic):
            return f"it is compressed; decompress it with {program} first, for example into a pipe"
    if _MAGIC.startswith(start):
        return "it is truncated within its first bytes"
    if b"kvgo" in start.replace(b"\0", b""):
        return "it was altered by a transfer in text mode; copy it again as binary"
    return "it is not a kvgossip backup"
