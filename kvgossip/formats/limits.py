"""Bounds on a file that is parsed in memory. Parsers check them before they allocate what they count."""

from dataclasses import dataclass

from kvgossip.formats.parsed import ImportFormatError, ParsedKey, ReadOptions

DEPTH_MAX = 200


@dataclass(slots=True)
class Limit:
    maximum: int
    unit: str

    def check(self, count: int, options: ReadOptions) -> None:
        if count > self.maximum and not options.allows_large:
            remedy = "split it, or use --allow-large if there is enough memory"
            raise ImportFormatError(f"exceeds the limit of {self.maximum:,} {self.unit}: {remedy}")


SIZE = Limit(64 << 20, "bytes")
LINES = Limit(2_000_000, "lines")
KEYS = Limit(200_000, "settings")
VALUES = Limit(1_000_000, "values, including list items")
MAPPINGS = Limit(300_000, "objects or mappings")
TABLES = Limit(100_000, "sections, tables or documents")
EXPANDED = Limit(64 << 20, "characters in its full keys and values")  # nesting repeats a name in every key
TAG_DIRECTIVES = Limit(10_000, "%TAG directives")  # libyaml compares each with all earlier ones


def check_depth(depth: int, path: str = "") -> None:
    if depth > DEPTH_MAX:
        raise too_deep(path and ParsedKey.location_of(path))


def too_deep(location: str = "") -> ImportFormatError:
    where = f" at {location}" if location else ""
    return ImportFormatError(f"is nested more than {DEPTH_MAX} levels deep{where}: remove that part")
