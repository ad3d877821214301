"""Lets the tests' HTTP clients delete a whole set or map, and revert all keys, as kvgossip's own do."""

import re
from collections.abc import Mapping

_SELECTS_EVERYTHING = re.compile(
    r"DELETE /v1/(set|map)/(?!.*[?&](member|field)\b)|POST /v1/revert/(kv|mv)\?(.*&)?prefix=(&|$)"
)


def confirmed(method: str, target: str, headers: Mapping[str, str] | None) -> dict[str, str]:
    """Add ``Kv-Delete: all`` where a request needs it. A test of that guard passes an ``Accept…`` header."""
    given = dict(headers or {})
    if _SELECTS_EVERYTHING.match(f"{method} {target}") and not any(
        name.startswith("Accept") for name in given
    ):
        return {"Kv-Delete": "all", **given}
    return given
