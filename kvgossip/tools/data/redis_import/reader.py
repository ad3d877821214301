"""Read a Redis database page by page, as kvgossip keys and values.

Each SCAN is followed by three pipelines: for the types of its keys, for their sizes, and for their contents
and TTLs. The sizes split the last pipeline so that its replies fit in a few megabytes. A large hash or set is
then read to its end with HSCAN or SSCAN.

The database is live, so any reply may contradict an earlier one. A key whose type has changed is examined
again, and every page is read together with its TTL.
"""

from collections.abc import Callable, Generator, Iterable, Iterator, Sequence
from dataclasses import dataclass
from itertools import islice
from typing import Any, NamedTuple

from kvgossip.config import KEY_BYTES_MAX, TIMESTAMP_MS_MAX, VALUE_BYTES_MAX
from kvgossip.errors import LimitError
from kvgossip.model.crdt.value import Value
from kvgossip.model.ids import Key, Kind, kind_of, make_element_key
from kvgossip.service.keyspace.binary_names import escape_name
from kvgossip.tools.data.key_writer import BATCH_BYTES_MAX
from kvgossip.tools.data.redis_import.connection import Command, RedisConnection, Rejected
from kvgossip.tools.data.redis_import.destination import Destination
from kvgossip.tools.data.redis_import.report import Skipped

SCAN_COUNT = 1_000
ELEMENT_OVERHEAD_BYTES = 256
"""The approximate memory overhead of an element in this process, beyond its name and value."""
UNKNOWN_ELEMENT_BYTES = 64 << 10
"""The assumed size of an element on a server that does not allow MEMORY USAGE."""
ATTEMPTS_MAX = 3

_MISSING = -2
"""The reply to PTTL for a key that does not exist."""
_KINDS = {b"string": Kind.KV, b"hash": Kind.MAP, b"set": Kind.SET}
_UNSUPPORTED = {b"list": "lists", b"zset": "sorted sets", b"stream": "streams"}
_TOO_LARGE = f"the value is larger than {VALUE_BYTES_MAX >> 20} MiB"
_FORBIDDEN = "the Redis user has no permission to read it"
_FIELD_TTLS_REFUSED = (
    "Redis refused HPTTL, so the fields of these hashes are copied without their own TTLs; give the Redis"
    " user +hpttl, and import again"
)


class KeyPage(NamedTuple):
    """A string, or some elements of a hash or set. The pages of one key follow each other."""

    key: Key
    rows: list[tuple[Key, Value]]
    collection_expires_ms: int = 0
    """When the whole hash or set expires, or 0 for never. A string's expiry time is part of its value."""
    is_first: bool = True


class VanishedKey(NamedTuple):
    """A key that expired or was deleted before it was read."""

    name: bytes


ReadResult = KeyPage | Skipped | VanishedKey


@dataclass(slots=True)
class _SourceKey:
    name: bytes
    key: Key
    length: int = 1
    """The number of elements; 1 for a string."""
    element_bytes: int = 0
    """The length of a string, or the estimated size of an element."""

    @property
    def page_length(self) -> int:
        return max(1, min(SCAN_COUNT, BATCH_BYTES_MAX // (self.element_bytes + ELEMENT_OVERHEAD_BYTES)))

    @property
    def page_bytes(self) -> int:
        return min(self.length, self.page_length) * (self.element_bytes + ELEMENT_OVERHEAD_BYTES)

    def size_commands(self) -> list[Command]:
        if kind_of(self.key) is Kind.KV:
            return [("STRLEN", self.name)]
        return [
            ("HLEN" if kind_of(self.key) is Kind.MAP else "SCARD", self.name),
            ("MEMORY", "USAGE", self.name),
        ]

    def read_command(self, cursor: bytes) -> Command:
        if kind_of(self.key) is Kind.KV:  # unlike GET, this is bounded if the string has grown
            return "GETRANGE", self.name, 0, VALUE_BYTES_MAX
        return (
            "HSCAN" if kind_of(self.key) is Kind.MAP else "SSCAN",
            self.name,
            cursor,
            "COUNT",
            self.page_length,
        )


@dataclass(slots=True)
class _Reply:
    """The reply to a ``read_command``, with expiry times by the node's clock, or 0 for none."""

    exists: bool
    expires_ms: int
    rejection: Rejected | None = None
    string: bytes = b""
    items: Sequence[bytes] = ()
    """A page of a set's members, or of a hash's alternating field names and values."""
    next_cursor: bytes = b"0"
    """Where the scan of a hash or set continues. Redis returns 0 after the last page."""
    field_expires_ms: Sequence[int] = ()
    are_field_ttls_refused: bool = False

    @property
    def field_names(self) -> Sequence[bytes]:
        return self.items[::2]


class Reader:
    """Iterates over a Redis database.

    ``now_ms`` is the node's clock, from which TTLs are counted. ``expects_field_ttls`` is True if the
    database is known to have some.
    """

    def __init__(
        self,
        connection: RedisConnection,
        destination: Destination,
        now_ms: Callable[[], int],
        *,
        expects_field_ttls: bool,
    ) -> None:
        self._connection = connection
        self._destination = destination
        self._expects_field_ttls = expects_field_ttls
        self._now_ms = now_ms
        self._supports_hpttl = True

    def __iter__(self) -> Iterator[ReadResult]:
        """Yield a result for each page, skipped item or vanished key. Raises ``CommandError``."""
        cursor = b"0"
        while True:
            ((cursor, names),) = self._connection.run([("SCAN", cursor, "COUNT", SCAN_COUNT)])
            # SCAN may return a key twice. Each attempt below retries only the keys that changed in the
            # previous one.
            names = list(dict.fromkeys(names))
            for _ in range(ATTEMPTS_MAX):
                names = yield from self._read_keys(names)
            yield from (Skipped("it kept changing while it was read", name) for name in names)
            if cursor == b"0":
                return

    def _read_keys(self, names: Sequence[bytes]) -> Generator[ReadResult, None, list[bytes]]:
        """Read the named keys, and return the names of those that changed and must be retried."""
        sources, changed = [], []
        for name, type_name in zip(names, self._connection.run([("TYPE", n) for n in names]), strict=True):
            identified = self._identify(name, type_name)
            if isinstance(identified, _SourceKey):
                sources.append(identified)
            else:
                yield identified
        readable = []
        for source in self._measure(sources):
            if kind_of(source.key) is Kind.KV and source.element_bytes > VALUE_BYTES_MAX:
                yield Skipped(_TOO_LARGE, source.name)
            else:
                readable.append(source)
        for group in _in_groups(readable):
            for source, reply in zip(group, self._read_pages(group, b"0"), strict=True):
                if not reply.exists:
                    yield VanishedKey(source.name)
                elif reply.rejection is Rejected.KEY_FORBIDDEN:
                    yield Skipped(_FORBIDDEN, source.name)
                elif _has_changed(source, reply):
                    changed.append(source.name)
                elif kind_of(source.key) is not Kind.KV:
                    yield from self._read_collection(source, reply)
                elif len(reply.string) > VALUE_BYTES_MAX:
                    yield Skipped(_TOO_LARGE, source.name)
                else:
                    yield KeyPage(source.key, [(source.key, Value(reply.string, "", reply.expires_ms))])
        return changed

    def _identify(self, name: bytes, type_name: bytes | Rejected) -> _SourceKey | Skipped | VanishedKey:
        """Map a Redis key to a kvgossip key, given the reply to TYPE, or say why it cannot be copied."""
        if isinstance(type_name, Rejected):
            return Skipped(_FORBIDDEN, name)
        if type_name == b"none":
            return VanishedKey(name)
        if type_name not in _KINDS:
            type_label = _UNSUPPORTED.get(type_name, f"module types ({repr(type_name[:20])[2:-1]})")
            return Skipped(f"{type_label} are not supported", name)
        key = self._destination.key_of(_KINDS[type_name], name)
        return key if isinstance(key, Skipped) else _SourceKey(name, key)

    def _measure(self, sources: Sequence[_SourceKey]) -> Sequence[_SourceKey]:
        """Fill in the sizes. A key that has changed meanwhile is noticed when it is read."""
        commands = [command for source in sources for command in source.size_commands()]
        replies = iter(self._connection.run(commands, optional="MEMORY"))
        for source in sources:
            length = size if isinstance(size := next(replies), int) else 0
            if kind_of(source.key) is Kind.KV:
                source.element_bytes = length
            else:
                source.length, usage = max(length, 1), next(replies)
                source.element_bytes = (
                    usage // source.length if isinstance(usage, int) else UNKNOWN_ELEMENT_BYTES
                )
        return sources

    def _read_pages(self, sources: Sequence[_SourceKey], cursor: bytes) -> list[_Reply]:
        commands = [
            command for source in sources for command in (source.read_command(cursor), ("PTTL", source.name))
        ]
        now_ms = self._now_ms()
        raw = self._connection.run(commands)
        replies = [
            _parse_reply(content, ttl_ms, now_ms) for content, ttl_ms in zip(raw[::2], raw[1::2], strict=True)
        ]
        if self._supports_hpttl:
            self._read_field_ttls(zip(sources, replies, strict=True))
        return replies

    def _read_field_ttls(self, pages: Iterable[tuple[_SourceKey, _Reply]]) -> None:
        """Fill in the expiry times of hash fields, which have TTLs since Redis 7.4 and Valkey 9."""
        hashes = [
            (source.name, reply.field_names, reply)
            for source, reply in pages
            if kind_of(source.key) is Kind.MAP and reply.items
        ]
        now_ms = self._now_ms()
        commands: list[Command] = [
            ("HPTTL", name, "FIELDS", len(fields), *fields) for name, fields, _ in hashes
        ]
        for (*_, reply), ttls in zip(hashes, self._connection.run(commands, optional="HPTTL"), strict=True):
            # A server that does not know HPTTL has no field TTLs, unless the command was only renamed. One
            # that refuses it may have some, which are then lost.
            if ttls is Rejected.UNAVAILABLE and not self._expects_field_ttls:
                self._supports_hpttl = False
            elif isinstance(ttls, Rejected) and ttls is not Rejected.WRONG_TYPE:
                reply.are_field_ttls_refused = True
            elif isinstance(ttls, list):
                reply.field_expires_ms = [_expiry(now_ms, ttl_ms) for ttl_ms in ttls]

    def _read_collection(self, source: _SourceKey, reply: _Reply) -> Iterator[ReadResult]:
        """Yield all pages of a hash or set. ``reply`` is the first page, which has already been read."""
        is_first, has_reported_ttls = True, False
        while True:
            if reply.are_field_ttls_refused and not has_reported_ttls:
                has_reported_ttls = True
                yield Skipped(_FIELD_TTLS_REFUSED, source.name, noun="field TTL lookup")
            cursor, items = reply.next_cursor, reply.items
            rows = yield from _rows_of(source, items, reply.field_expires_ms)
            yield KeyPage(source.key, rows, reply.expires_ms, is_first)
            if cursor == b"0":
                return
            element_count = len(items) // 2 if kind_of(source.key) is Kind.MAP else len(items)
            if element_count:  # halving the old estimate lets the pages grow only gradually
                source.element_bytes = max(source.element_bytes // 2, sum(map(len, items)) // element_count)
            is_first, expires_ms = False, reply.expires_ms
            (reply,) = self._read_pages([source], cursor)
            if not reply.exists and 0 < expires_ms <= self._now_ms():
                return  # the pages that were copied have expired too
            if not reply.exists or reply.rejection is not None:
                reason = "it was deleted or replaced while it was read, so the node may have a part of it"
                yield Skipped(reason, source.name, noun="incomplete key")
                return


def _parse_reply(content: Any, ttl_ms: int | Rejected, now_ms: int) -> _Reply:
    """Combine the replies to a key's ``read_command`` and PTTL."""
    reply = _Reply(exists=ttl_ms != _MISSING, expires_ms=_expiry(now_ms, ttl_ms))
    if isinstance(ttl_ms, Rejected):  # without its TTL, the copy would never expire
        reply.rejection = ttl_ms
    elif isinstance(content, Rejected):
        reply.rejection = content
    elif isinstance(content, list):
        reply.next_cursor, reply.items = content
    else:
        reply.string = content
    return reply


def _rows_of(
    source: _SourceKey, items: Sequence[bytes], field_expires_ms: Sequence[int]
) -> Generator[Skipped, None, list[tuple[Key, Value]]]:
    """Convert a page of HSCAN or SSCAN. Yield the elements that exceed a limit, and return the rest."""
    is_hash = kind_of(source.key) is Kind.MAP
    noun, rows = "field" if is_hash else "member", []
    for index, name in enumerate(islice(items, 0, None, 2 if is_hash else 1)):
        body = items[2 * index + 1] if is_hash else b""
        if len(body) > VALUE_BYTES_MAX:
            yield Skipped(_TOO_LARGE, source.name, name, noun)
            continue
        try:
            # Element names must be UTF-8, so a binary name is stored in base64.
            key = make_element_key(source.key, escape_name(name))
        except LimitError:
            reason = f"the names of the key and the {noun} total more than {KEY_BYTES_MAX - 1:,} bytes"
            yield Skipped(reason, source.name, name, noun)
        else:
            rows.append((key, Value(body, "", field_expires_ms[index] if field_expires_ms else 0)))
    return rows


def _has_changed(source: _SourceKey, reply: _Reply) -> bool:
    """True if a first page shows that the key has another type now, or was missing for a moment.

    Redis answers a read of a missing key with an empty string or an empty scan. That reveals the gap if the
    string was measured as nonempty, and always for a collection, since Redis has no empty collections.
    """
    if reply.rejection is not None:
        return True
    if kind_of(source.key) is Kind.KV:
        return not reply.string and source.element_bytes > 0
    return not reply.items and reply.next_cursor == b"0"


def _expiry(now_ms: int, ttl_ms: int | Rejected) -> int:
    """Convert a reply to PTTL or HPTTL to an expiry time, or to 0 if there is no TTL (the reply -1).

    The reply -2, for a field that has just vanished, gives a time in the past, so the field expires at once.
    """
    if isinstance(ttl_ms, Rejected) or ttl_ms == -1:
        return 0
    return min(now_ms + ttl_ms, TIMESTAMP_MS_MAX)


def _in_groups(sources: Iterable[_SourceKey]) -> Iterator[list[_SourceKey]]:
    """Group keys so that the first pages of each group total about ``BATCH_BYTES_MAX``."""
    group: list[_SourceKey] = []
    size = 0
    for source in sources:
        if group and size + source.page_bytes > BATCH_BYTES_MAX:
            yield group
            group, size = [], 0
        group.append(source)
        size += source.page_bytes
    if group:
        yield group
