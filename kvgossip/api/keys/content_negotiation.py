"""Content negotiation for multi-value keys: a single raw value, or all siblings as JSON or multipart.

An explicit type in ``Accept`` beats a wildcard match, so ``application/json`` always selects the list, even
for one value. By default, a single value is returned raw and several are returned as JSON.

Source: RFC 9110, section 12.5.1. Media type parameters other than q are ignored.
"""

import re
from collections.abc import Iterator
from enum import Enum

from kvgossip.api.http.problem import Problem, ProblemError
from kvgossip.api.http.request import Request

JSON = "application/json"
MULTIPART = "multipart/mixed"

_QUALITY = re.compile(r"0(\.[0-9]{0,3})?|1(\.0{0,3})?")


class Representation(Enum):
    """A response format. The highest value wins a tie."""

    RAW = 1
    MULTIPART = 2
    JSON = 3


def choose_representation(request: Request, content_types: list[str]) -> Representation:
    """Choose a format, given the content types of the live siblings. Raises ``ProblemError`` (406)."""
    is_single = len(content_types) == 1
    default = Representation.RAW if is_single else Representation.JSON
    lines = request.headers.getall("Accept", [])
    if not lines or lines == ["*/*"]:
        return default
    # The media type of each format that the node can produce for this key.
    offers = {Representation.JSON: JSON, Representation.MULTIPART: MULTIPART}
    if is_single:
        offers[Representation.RAW] = content_types[0].partition(";")[0].strip().lower()
    ranges = dict(_parse_accept(",".join(lines)))
    ranked = [
        (*_score(ranges, offer, is_default=representation is default), representation.value)
        for representation, offer in offers.items()
    ]
    quality, _, chosen = max(ranked)
    if quality == 0:
        raise ProblemError(
            Problem.NOT_ACCEPTABLE,
            f"the Accept header must allow one of {', '.join(sorted(set(offers.values())))}, or be */*",
            headers={"Vary": "Accept"},
        )
    return Representation(chosen)


def _score(ranges: dict[str, float], offer: str, *, is_default: bool) -> tuple[float, int]:
    """Return the quality and specificity with which ``Accept`` matches ``offer``.

    Specificity is 2 for an exact match, 1 for a wildcard match of the default format, and 0 otherwise.
    """
    for media_range, specificity in (
        (offer, 2),
        (offer.partition("/")[0] + "/*", int(is_default)),
        ("*/*", int(is_default)),
    ):
        if media_range in ranges:
            return ranges[media_range], specificity
    return 0.0, 0


def _parse_accept(text: str) -> Iterator[tuple[str, float]]:
    """Yield media ranges with their quality values. A malformed range matches nothing."""
    for member in text.split(","):
        media, *parameters = (part.strip().lower() for part in member.split(";"))
        quality = 1.0
        for parameter in parameters:
            name, _, value = parameter.partition("=")
            if name.strip() == "q":
                quality = float(value) if _QUALITY.fullmatch(value.strip()) else 0.0
        if "/" in media:
            yield media, quality
