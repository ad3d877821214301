"""The byte stream of a snapshot transfer, which copies a whole store into an empty one.

The stream is a sequence of msgpack items: a ``SnapshotHeader``, then groups of sorted records, each tagged
with its *section*, and an end marker. The first section has the rows. The store's *layout* defines the
others, which hold its indexes, so only stores with the same layout can exchange snapshots.

The receiver merges no entry. It recomputes the digest of each row, and accepts the snapshot only if they add
up to the Merkle root in the header. A copied tree alone would prove nothing about the rows.
"""

from abc import ABC, abstractmethod
from collections.abc import Iterable, Iterator, Mapping, Sequence
from typing import NamedTuple

import msgpack
from xxhash import xxh3_128_intdigest

from kvgossip.config import MERGED_ENTRY_BYTES_MAX
from kvgossip.errors import EncodingError
from kvgossip.model.digest import DIGEST_MASK
from kvgossip.store.merkle_leaves import seed_check
from kvgossip.store.merkle_tree import Fingerprint

Record = tuple[bytes, bytes]
ROWS = "rows"
_END = "end"
GROUP_BYTES = 32 << 10
"""A group ends with the record that takes it to this size."""
_ITEM_BYTES_MAX = MERGED_ENTRY_BYTES_MAX + (2 << 20)
_GROUP_RECORDS_MAX = GROUP_BYTES


class LayoutError(EncodingError):
    """The snapshot comes from another kind of store. This is no fault, and anti-entropy copies the rows."""


class SnapshotHeader(NamedTuple):
    layout: str
    seed_check: bytes
    root_sum: bytes
    row_count: int
    disk_format: bytes
    disk_bytes: int
    """About how much space the snapshot needs."""
    metadata: tuple[tuple[str, bytes], ...]
    """The replica's metadata records that describe exactly these rows."""

    @classmethod
    def describe(
        cls,
        layout: str,
        digest_seed: int,
        root: Fingerprint,
        metadata: Mapping[str, bytes],
        *,
        disk_format: bytes = b"",
        disk_bytes: int = 0,
    ) -> SnapshotHeader:
        check, total = seed_check(digest_seed), root.sum.to_bytes(16)
        return cls(layout, check, total, root.row_count, disk_format, disk_bytes, tuple(metadata.items()))

    @property
    def root(self) -> Fingerprint:
        return Fingerprint(int.from_bytes(self.root_sum), self.row_count)


def encode_snapshot(header: SnapshotHeader, sections: Mapping[str, Iterable[Record]]) -> Iterator[bytes]:
    """Yield the items of a stream. Each reads about ``GROUP_BYTES`` from ``sections``."""
    pack = msgpack.Packer().pack
    yield pack(tuple(header))
    for section, records in sections.items():
        group: list[Record] = []
        size = 0
        for record in records:
            group.append(record)
            size += len(record[0]) + len(record[1])
            if size >= GROUP_BYTES:
                yield pack((section, group))
                group, size = [], 0
        if group:
            yield pack((section, group))
    yield pack((_END, ()))


class SnapshotExport:
    """Cuts a stream into blocks. It pins the store's state, so it should be closed promptly."""

    def __init__(self, items: Iterator[bytes]) -> None:
        self._items = items
        self._buffer = bytearray()

    def read(self, bytes_max: int) -> bytes:
        """Return the next block, which is shorter than ``bytes_max`` only at the end of the stream.

        Raises ``StoreError`` if the store has closed the snapshot, as it does on a full disk.
        """
        buffer = self._buffer
        while len(buffer) < bytes_max and (item := next(self._items, None)):
            buffer += item
        block = bytes(buffer[:bytes_max])
        del buffer[:bytes_max]
        return block

    def close(self) -> None:
        self._items, self._buffer = iter(()), bytearray()


class SnapshotImport(ABC):
    """Verifies and stages a stream. The store is unchanged until its ``ingest_snapshot``."""

    def __init__(self, layout: str, digest_seed: int) -> None:
        self.header: SnapshotHeader | None = None
        self.digest_seed = digest_seed
        self.row_count = 0
        self.is_complete = False
        """True once the whole stream has arrived and was verified."""
        self._layout = layout
        self._digest_sum = 0
        self._unpacker = msgpack.Unpacker(
            use_list=False,
            max_buffer_size=_ITEM_BYTES_MAX,
            max_array_len=_GROUP_RECORDS_MAX,
            max_map_len=0,
            max_ext_len=0,
        )

    @property
    def progress_count(self) -> int:
        """The share of the whole stream that has arrived, including any indexes, as a number of rows."""
        return self.row_count

    def feed(self, block: bytes) -> None:
        """Stage the next bytes of the stream.

        Raises ``EncodingError`` if the snapshot is corrupt or does not suit this store, and ``StoreError`` if
        it cannot be staged. The caller must then ``discard`` it.
        """
        try:
            self._unpacker.feed(block)
            for item in self._unpacker:
                if self.is_complete:
                    raise EncodingError("the snapshot continues after its end")
                if self.header is None:
                    self._read_header(SnapshotHeader(*item))
                else:
                    self._read_group(self.header, *item)
        except (ValueError, TypeError, msgpack.UnpackException) as error:
            raise EncodingError(f"the snapshot is malformed: {error}") from None

    @abstractmethod
    def discard(self) -> None:
        """Release what is staged. Idempotent."""

    @abstractmethod
    def _begin(self, header: SnapshotHeader) -> None: ...

    @abstractmethod
    def _stage(self, section: str, records: Sequence[Record]) -> None: ...

    @abstractmethod
    def _finish(self, header: SnapshotHeader) -> None:
        """Verify the indexes. The rows have been verified."""

    def _read_header(self, header: SnapshotHeader) -> None:
        is_well_formed = tuple(map(type, header)) == (str, bytes, bytes, int, bytes, int, tuple) and all(
            type(name) is str and type(data) is bytes for name, data in header.metadata
        )
        if not is_well_formed:
            raise EncodingError("the header of the snapshot is malformed")
        if header.layout != self._layout:
            raise LayoutError(f"the snapshot has the layout {header.layout!r}, not {self._layout!r}")
        if header.seed_check != seed_check(self.digest_seed):
            raise EncodingError("the snapshot was hashed with another seed")
        self._begin(header)
        self.header = header

    def _read_group(self, header: SnapshotHeader, section: str, records: Sequence[Record]) -> None:
        if section == _END:
            if Fingerprint(self._digest_sum & DIGEST_MASK, self.row_count) != header.root:
                raise EncodingError("the rows of the snapshot do not add up to its Merkle root")
            self._finish(header)
            self.is_complete = True
            return
        if section == ROWS:
            seed = self.digest_seed
            # This is ``entry_digest``, inlined because it runs for each row.
            self._digest_sum += sum(
                [xxh3_128_intdigest(b"%d:%b%b" % (len(key), key, data), seed) for key, data in records]
            )
            self.row_count += len(records)
            if self.row_count > header.row_count:
                raise EncodingError("the snapshot has more rows than it has announced")
        self._stage(section, records)
