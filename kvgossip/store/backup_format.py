"""The backup file format: a stream of checksummed blocks in which any truncation is detectable.

    backup = signature format block*
    block  = kind (1) length (4) checksum (8) checksum (8) payload
    kinds  : "A" header (``About``): JSON, to which later versions may add fields
             "O" the node's metadata records: (length name length data)*, sorted by name
             "R" rows: (length key length data)*, sorted by key across all blocks
             "E" trailer: the row count, as JSON
             "F" failure: the reason why the node aborted the backup, as text

A backup has one "A", one "O", any number of "R" blocks, and one "E". Lengths are 4 bytes, big-endian. There
are no back references, so a backup can be written to and read from a pipe.

The first checksum covers kind and length, so that a length is verified before that many bytes are read. The
second covers the payload. Each is an XXH3 hash seeded with the previous checksum. A flipped bit, or a
missing, duplicated or reordered block, is therefore detected where it occurs. This protects against
accidents, not forgery.

The signature is modeled on PNG's (W3C, "PNG (Third Edition)", section 5.2), so that a transfer in text mode
corrupts it visibly.

**Every later release must be able to read this format.** ``tests/store/golden.kvgossip`` was written by its
first version.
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
"""A block must be able to hold the largest row. A length above this limit indicates corruption."""

_BLOCK_HEADER = struct.Struct(">cI")
_CHECKSUMS = struct.Struct(">QQ")
_LENGTH = struct.Struct(">I")
_ABOUT, _META, _ROWS, _END, _FAILED = b"A", b"O", b"R", b"E", b"F"
_MAGIC = SIGNATURE + bytes([FORMAT])
COMPRESSION_MAGIC = {b"\x1f\x8b": "gzip", b"\x28\xb5\x2f\xfd": "zstd", b"\xfd7zXZ\0": "xz", b"BZh": "bzip2"}

type Read = Callable[[int], bytes]
"""Reads the given number of bytes, or fewer at the end of the stream."""


@dataclass(frozen=True, slots=True)
class About:
    """The backup header. Its field names are JSON keys. A new field needs a default for older backups.

    ``node``, ``replica`` and ``software`` are the name, replica ID and release of the node that was backed
    up.
    """

    taken_ms: int
    """The time of the snapshot in Unix milliseconds, corrected for the node's clock skew against its peers.
    """
    node: str
    replica: str
    software: str
    cluster: str
    cluster_id: str
    forget_after_ms: int
    """How long the cluster remembers a removed member.

    Restoring the member list of a backup older than this may reintroduce a removed member.
    """
    partial_because: str = ""
    """Why the backup may be incomplete, phrased to follow "the node". Omitted from the header if empty."""


class BackupRow(NamedTuple):
    key: Key
    data: bytes
    entry: Entry


class BackupWriter:
    def __init__(self) -> None:
        self._checksum = 0
        self.row_count = 0

    def begin(self, about: About, meta: Iterable[tuple[str, bytes]]) -> bytes:
        """Encode the signature, the header and the node's ``meta`` records, which must be sorted by name."""
        self._checksum = xxh3_64_intdigest(_MAGIC)
        document = asdict(about)
        if not about.partial_because:
            del document["partial_because"]
        header_json = json.dumps(document).encode()
        records = _encode_pairs((name.encode(), data) for name, data in meta)
        return _MAGIC + self._encode_block(_ABOUT, header_json) + self._encode_block(_META, records)

    def rows(self, rows: Iterable[tuple[Key, bytes]]) -> bytes:
        """Encode a block of rows. Keys must be ascending across all calls."""
        pairs = list(rows)
        self.row_count += len(pairs)
        return self._encode_block(_ROWS, _encode_pairs(pairs))

    def end(self) -> bytes:
        return self._encode_block(_END, json.dumps({"rows": self.row_count}).encode())

    def fail(self, reason: str) -> bytes:
        """Encode a failure block in place of the remainder, so that readers reject the backup."""
        return self._encode_block(_FAILED, reason.encode())

    def _encode_block(self, kind: bytes, payload: bytes) -> bytes:
        header = _BLOCK_HEADER.pack(kind, len(payload))
        header_checksum = xxh3_64_intdigest(header, self._checksum)
        self._checksum = xxh3_64_intdigest(payload, header_checksum)
        return b"".join((header, _CHECKSUMS.pack(header_checksum, self._checksum), payload))


class BackupReader:
    """Reads and verifies one backup. ``about`` and ``meta`` are read at once, and the rows are streamed.

    Error messages call the backup "it", and leave naming the file to the caller.
    """

    def __init__(self, read: Read) -> None:
        """Raises ``BackupError`` if the stream is not a backup that this version can read."""
        self._read = read
        self._position = 0
        self.row_count = 0
        start = self._read_bytes(len(_MAGIC))
        if start != _MAGIC:
            raise BackupError(_explain_bad_magic(start))
        self._checksum = xxh3_64_intdigest(start)
        _, header_json = self._read_block(_ABOUT)
        self.about = _decode_about(header_json)
        _, meta_pairs = self._read_block(_META)
        self.meta: Mapping[str, bytes] = {
            name.decode(): data for name, data in self._decode_pairs(meta_pairs)
        }

    @property
    def position(self) -> int:
        return self._position

    def raw_rows(self) -> Iterator[list[tuple[bytes, bytes]]]:
        """Yield the undecoded rows, one block at a time. Raises ``BackupError``.

        The backup is known to be complete only once this iterator is exhausted without an error.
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
        """Like ``raw_rows``, but validate and decode each row."""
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
        """Return the kind and payload of the next block, which must have one of the given ``kinds``."""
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
        except struct.error, ValueError:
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
    except ValueError, TypeError:
        raise BackupError("its header is corrupt") from None


def _explain_bad_magic(start: bytes) -> str:
    """Diagnose a stream that does not start with the expected signature and format."""
    if not start:
        return "it is empty"
    if start.startswith(SIGNATURE) and len(start) == len(_MAGIC):
        return f"it has format {start[-1]}, but this version reads {FORMAT}; use the version that created it"
    for magic, program in COMPRESSION_MAGIC.items():
        if start.startswith(magic):
            return f"it is compressed; decompress it with {program} first, for example into a pipe"
    if _MAGIC.startswith(start):
        return "it is truncated within its first bytes"
    # Dropping zero bytes also recognizes a signature that was converted to UTF-16.
    if b"kvgo" in start.replace(b"\0", b""):
        return "it was altered by a transfer in text mode; copy it again as binary"
    return "it is not a kvgossip backup"
