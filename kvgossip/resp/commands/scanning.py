"""Option parsing shared by SCAN, HSCAN and SSCAN, and random sampling of hashes and sets."""

from collections.abc import Sequence
from random import choice, randrange
from typing import NamedTuple

from kvgossip.model.ids import ID_MAX, Key, Kind
from kvgossip.replica.reads.view import View
from kvgossip.resp.arguments import INT64_MAX, SYNTAX_ERROR, metered_glob, parse_integer
from kvgossip.resp.replies import CommandError, Reply
from kvgossip.service.keyspace import collections, listing
from kvgossip.service.keyspace.keyspace import Keyspace, Steps

COUNT_MIN = 128
"""The smallest page size. COUNT is only a hint, and a smaller page would cost nearly as much."""
COUNT_MAX = 10_000


class ScanOptions(NamedTuple):
    cursor: int
    pattern: bytes
    page_size: int
    extra_operand: bytes | None
    """The operand of the command-specific option (TYPE), empty for NOVALUES, or None if it was not given."""


def parse_scan(cursor: bytes, arguments: Sequence[bytes], extra_option: bytes = b"") -> Steps[ScanOptions]:
    """Parse the cursor, MATCH, COUNT and ``extra_option``: TYPE for SCAN, or NOVALUES for HSCAN."""
    if not cursor.isdigit() or len(cursor) > 20 or int(cursor) > ID_MAX:
        raise CommandError("ERR invalid cursor")
    pattern = b"*"
    count = COUNT_MIN
    extra_operand = None
    remaining = iter(arguments)
    for argument in map(bytes.lower, remaining):
        operand = b"" if argument == b"novalues" else next(remaining, None)
        if operand is None or not argument or argument not in (b"match", b"count", extra_option):
            raise CommandError(SYNTAX_ERROR)
        if argument == b"match":
            pattern = operand
        elif argument == extra_option:
            extra_operand = operand.lower()
        elif (count := parse_integer(operand)) < 1:
            raise CommandError(SYNTAX_ERROR)
        yield
    return ScanOptions(int(cursor), pattern, min(max(count, COUNT_MIN), COUNT_MAX), extra_operand)


def scan_collection(keyspace: Keyspace, kind: Kind, name: bytes, options: ScanOptions) -> Steps[Reply]:
    matches = metered_glob(keyspace, options.pattern)
    items = list[bytes]()
    has_values = kind is Kind.MAP and options.extra_operand is None

    def visit(view: View) -> None:
        element = collections.name_of_element(view.key)
        if view.value is not None and matches(element):
            keyspace.result.charge(len(element) + len(view.value.body))
            items.extend((element, view.value.body) if has_values else (element,))

    collection = yield from collections.open_collection(keyspace, kind, name)
    cursor = yield from listing.list_elements(
        keyspace, collection, visit, cursor=options.cursor, count=options.page_size
    )
    return [b"%d" % cursor, items]


def parse_sample_size(text: bytes, *, has_values: bool = False) -> int:
    """Parse the count of SRANDMEMBER or HRANDFIELD. WITHVALUES doubles the reply, so it halves the range."""
    count = parse_integer(text)
    if abs(count) > (INT64_MAX // 2 if has_values else INT64_MAX):
        raise CommandError("ERR value is out of range")
    return count


def sample_elements(
    keyspace: Keyspace, collection: Key, count: int, *, has_values: bool = False
) -> Steps[tuple[list[bytes], dict[bytes, bytes]]]:
    """Return ``count`` distinct random elements, and a mapping that has their values if ``has_values``.

    A negative count samples with replacement.
    """
    keys = yield from collections.draw_from_index(keyspace, collection, count)
    if keys is not None:
        items = yield from _read_drawn(keyspace, keys, has_values=has_values)
        if items is not None:
            return [collections.name_of_element(key) for key in keys], items
    items = yield from collections.get_all(keyspace, collection, has_values=has_values)
    return (yield from _sample_items(keyspace, items, count)), items


def _read_drawn(keyspace: Keyspace, keys: list[Key], *, has_values: bool) -> Steps[dict[bytes, bytes] | None]:
    """Return the names and values of elements, or None if another client has removed one meanwhile."""
    items = {}
    for key in keys:
        element, body = collections.name_of_element(key), b""
        if has_values:
            value = keyspace.get(key)
            if value is None:
                return None
            body = value.body
        keyspace.result.charge(len(element) + len(body))
        items[element] = body
        yield
    return items


def _sample_items(keyspace: Keyspace, items: dict[bytes, bytes], count: int) -> Steps[list[bytes]]:
    elements = list(items)
    if count >= 0 or not elements:
        return (yield from _take_random(elements, min(abs(count), len(elements))))
    # Charge for the number of items first, so that a huge count fails before any work is done.
    keyspace.result.charge(0, -count)
    sampled = []
    for _ in range(-count):
        sampled.append(element := choice(elements))
        keyspace.result.charge(len(element) + len(items[element]), 0)
        # Four samples count as one row read.
        keyspace.cost += len(sampled) % 4 == 0
        yield
    return sampled


def _take_random(elements: list[bytes], count: int) -> Steps[list[bytes]]:
    """Remove ``count`` random elements from a list, by a partial Fisher-Yates shuffle."""
    taken = []
    for _ in range(count):
        index = randrange(len(elements))
        elements[index], elements[-1] = elements[-1], elements[index]
        taken.append(elements.pop())
        yield
    return taken
