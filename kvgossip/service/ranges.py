"""Reads ranges of keys, set members or map fields: pages, counts and sums.

Create a scan with one of the ``scan_*`` functions, and pass it to a consumer::

    total = await count(caller, scan_keys(caller, Kind.KV, b"users/"))

Other requests run between the bounded steps of a scan, so no result is a snapshot.
"""

import asyncio
from base64 import b64decode, urlsafe_b64encode
from collections.abc import Callable, Iterator
from itertools import chain
from typing import NamedTuple

from kvgossip.model.crdt.value import parse_integer
from kvgossip.model.ids import Key, Kind, element_bounds, make_element_key
from kvgossip.model.permissions import Action
from kvgossip.model.tokens.envelope import NULL_WORDS
from kvgossip.replica.reads.scan import STEP_ROWS, Scan
from kvgossip.replica.reads.view import View, expiry_ms, read_collection_expiry
from kvgossip.service import cached_reads
from kvgossip.service.caller import Caller
from kvgossip.service.completeness import check_complete
from kvgossip.service.errors import OperationError, Reason
from kvgossip.service.read_recorder import ReadRecorder

PAGE_ROWS_MAX = 20_000
"""The maximum number of rows that one page reads."""
PAGE_BYTES_MAX = 64 << 20
"""How many bytes of values one page reads."""
PAGE_VALUES_BYTES_MAX = 4 << 20
"""A page with values ends once it has this many bytes of them."""
ITEM_BYTES = 150
"""About what a listed key takes in addition to its name and value."""

_ELEMENT_SEPARATOR = b"\0"


class PageTooLargeError(Exception):
    """A page has exceeded the ``bytes_max`` of its caller. Its scan cannot be used again."""


def scan_keys(
    caller: Caller,
    kind: Kind,
    prefix: bytes = b"",
    *,
    start: bytes = b"",
    end: bytes | None = None,
    reverse: bool = False,
    separator: bytes = b"",
    only_conflicts: bool = False,
) -> Scan:
    """Start a scan over the readable keys of a kind. For sets and maps, it yields elements."""
    kind_prefix = bytes([kind])
    if caller.recorder is not None and not caller.permit.permissions.may_read(prefix):
        caller.recorder.discard()  # the result lacks keys that other accounts would get
    return Scan(
        Key(kind_prefix + prefix),
        [kind_prefix + readable for readable in caller.permit.readable_prefixes(prefix)],
        start=kind_prefix + start,
        end=None if end is None else kind_prefix + end,
        reverse=reverse,
        separator=separator,
        only_conflicts=only_conflicts,
    )


def scan_names(caller: Caller, kind: Kind, prefix: bytes = b"") -> Scan:
    """Begin a scan that returns the first element of each set or map."""
    return scan_keys(caller, kind, prefix, separator=_ELEMENT_SEPARATOR)


def scan_elements(caller: Caller, collection: Key, prefix: bytes = b"") -> Scan:
    """Begin a scan over one set or map. Raises ``KvGossipError``."""
    caller.permit.require_key(Action.READ, collection)
    elements_start, _ = element_bounds(collection)
    return _ElementScan(make_element_key(collection, prefix) if prefix else elements_start)


def seek_to_cursor(scan: Scan, cursor: str | None) -> Scan:
    """Seek to ``cursor``, if given. Raises ``OperationError`` if it belongs to another scan."""
    if cursor:
        position = decode_cursor(cursor, reverse=scan.reverse)
        if not scan.low <= position <= scan.high:
            raise OperationError(
                Reason.BAD_CURSOR,
                "the cursor belongs to another listing; send it with the same parameters as the request that"
                " returned it",
            )
        scan.seek(position)
    return scan


def read_batches(caller: Caller, scan: Scan) -> Iterator[list[View]]:
    """Yield the live keys of each step, which may be none. Raises ``KvGossipError``."""
    while not scan.is_done:
        caller.permit.check()
        check_complete(caller)
        # Cache only the start of a scan, so that a large collection does not flood the cache.
        if isinstance(scan, _ElementScan) and scan.rows_read < STEP_ROWS:
            yield _step_through_cache(caller, scan)
        else:
            yield _step(caller, scan)


async def read_page[T](
    caller: Caller,
    scan: Scan,
    limit: int,
    describe: Callable[[View], T],
    *,
    has_values: bool = False,
    bytes_max: int | None = None,
) -> tuple[list[T], str | None]:
    """Return up to ``limit`` items and a cursor. A page may be short or empty: only None ends a listing.

    Raises ``PageTooLargeError`` once the items exceed about ``bytes_max``.
    """
    steps, cursor = await read_page_steps(
        caller, scan, limit, lambda views: [*map(describe, views)], has_values=has_values, bytes_max=bytes_max
    )
    return [*chain.from_iterable(steps)], cursor


async def read_page_steps[T](
    caller: Caller,
    scan: Scan,
    limit: int,
    describe: Callable[[list[View]], T],
    *,
    has_values: bool,
    bytes_max: int | None = None,
) -> tuple[list[T], str | None]:
    """Like ``read_page``, but describe the keys of each step together. Steps without keys are left out."""
    steps = list[T]()
    values_bytes = names_bytes = 0
    last_key = scan.prefix
    scan.next_step_rows = min(scan.next_step_rows, limit + 1)  # one more shows whether a cursor is needed
    for views in read_batches(caller, scan):
        fitting = views[:limit]
        for index, view in enumerate(fitting if has_values else ()):
            if values_bytes >= PAGE_VALUES_BYTES_MAX:
                del fitting[index:]
                break
            values_bytes += view.size
        if bytes_max is not None:
            names_bytes += sum([ITEM_BYTES + len(view.key) for view in fitting])
            if names_bytes + values_bytes > bytes_max:
                raise PageTooLargeError
        if fitting:
            steps.append(describe(fitting))
            limit -= len(fitting)
            last_key = fitting[-1].key
        if len(fitting) < len(views):
            return steps, encode_cursor(scan.position_after(last_key), reverse=scan.reverse)
        is_read_budget_spent = scan.rows_read >= PAGE_ROWS_MAX or scan.bytes_read >= PAGE_BYTES_MAX
        if is_read_budget_spent:
            return steps, encode_cursor(scan.position, reverse=scan.reverse)
        del views, fitting  # with their values, which a page may not even show
        await asyncio.sleep(0)
    return steps, None


async def count(caller: Caller, scan: Scan) -> int:
    total = 0
    while not scan.is_done:
        caller.check_may_continue()
        check_complete(caller)
        live_count, dots = scan.count_step(caller.rows, caller.wall_ms())
        caller.add_to_session(dots)
        caller.add_spans_to_session(scan.skipped_dots)
        total += live_count
        await asyncio.sleep(0)
    return total


async def sum_numbers(caller: Caller, scan: Scan) -> tuple[int, int]:
    """Return the sum and the count of the values that are integers."""
    total = integer_count = 0
    for views in read_batches(caller, scan):
        caller.check_may_continue()
        numbers = [parse_integer(view.value) for view in views if view.value]
        integers = [number for number in numbers if number is not None]
        total += sum(integers)
        integer_count += len(integers)
        del views  # many sums may be in progress
        await asyncio.sleep(0)
    return total, integer_count


def collection_expiry_ms(caller: Caller, collection: Key) -> int:
    """Return the expiry time of a set or map, or 0 if it has no TTL."""
    caller.permit.require_key(Action.READ, collection)
    return expiry_ms(read_collection_expiry(caller.rows, collection), caller.wall_ms())


def _step(caller: Caller, scan: Scan, recorder: ReadRecorder | None = None) -> list[View]:
    views, dots = scan.step(recorder or caller.rows, caller.wall_ms())
    caller.add_to_session(dots)
    caller.add_spans_to_session(scan.skipped_dots)
    if recorder is not None:
        recorder.record_dots(dots)
    return views


# -- cached steps


class _ElementScan(Scan):
    """A plain forward scan within one set or map. Its bounds identify its results, so they can be cached."""

    def cache_key(self) -> bytes:
        return b"step %d %d %b%b" % (self.next_step_rows, len(self.low), self.low, self.high)


class _CachedStep(NamedTuple):
    views: list[View]
    next_position: Key
    row_count: int
    size_bytes: int


def _step_through_cache(caller: Caller, scan: _ElementScan) -> list[View]:
    request = scan.cache_key()
    if (cached := cached_reads.find(caller, request)) is not None:
        step = cached.result
        assert isinstance(step, _CachedStep)
        scan.seek(step.next_position)
        scan.next_step_rows = STEP_ROWS
        scan.rows_read += step.row_count
        scan.bytes_read += step.size_bytes
        return list(step.views)
    recorder = cached_reads.recorder_if_hot(caller, request)
    rows_before, bytes_before = scan.rows_read, scan.bytes_read
    views = _step(caller, scan, recorder)
    if recorder is not None:
        next_position = scan.high if scan.is_done else scan.position
        step = _CachedStep(
            list(views), next_position, scan.rows_read - rows_before, scan.bytes_read - bytes_before
        )
        cached_reads.store_result(recorder, request, scan.prefix, step, views)
    return views


# -- cursors


_CURSOR_FORMAT = 1
_REVERSE_BIT = 0x80
_CURSOR_CHARS_MAX = 2_048


def encode_cursor(position: Key, *, reverse: bool) -> str:
    """Return a format byte and the key at which a listing continues, in base64url."""
    format_byte = bytes([_CURSOR_FORMAT | (_REVERSE_BIT if reverse else 0)])
    return urlsafe_b64encode(format_byte + position).decode().rstrip("=")


def decode_cursor(text: str, *, reverse: bool) -> Key:
    """Return the position in a cursor. Raises ``OperationError``."""
    if text in NULL_WORDS:
        raise OperationError(
            Reason.BAD_CURSOR,
            f"the cursor is {text}; check the variable that holds it. The first page needs no cursor, and the"
            " last page returns none",
        )
    try:
        decoded = b64decode(text[:_CURSOR_CHARS_MAX], b"-_", padded=False, ignorechars=b"")
        position = Key(decoded[1:])  # after the format byte
    except ValueError:
        position = Key(b"")
    # Encoding it again checks the format, the direction and the length at once.
    if encode_cursor(position, reverse=reverse) != text:
        raise OperationError(
            Reason.BAD_CURSOR,
            "the cursor was modified, or belongs to a listing in the opposite direction; send it back"
            " unchanged",
        )
    return position
