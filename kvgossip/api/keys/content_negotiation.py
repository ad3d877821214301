"""Which form of an ``mv`` key a client wants: the one value as it is, or all of them as JSON or multipart.

A form that ``Accept`` names wins over one that it only covers by a wildcard, so ``application/json`` always
gets the list, even of one value. Without ``Accept``, one value comes as it is and several as JSON.

Source: RFC 9110, section 12.5.1. Parameters of media types other than q are ignored.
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
    """In a tie, the greatest wins."""

    RAW = 1
    MULTIPART = 2
    JSON = 3


def choose_representation(request: Request, content_types: list[str]) -> Representation:
    """``content_types``: those of the live values. Raises ``ProblemError`` (406)."""
    is_single = len(content_types) == 1
    default = Representation.RAW if is_single else Representation.JSON
    lines = request.headers.getall("Accept", [])
    if not lines or lines == ["*/*"]:
        return default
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
    """The quality of a form, and how clearly ``Accept`` names it.

    2: by its own type. 1: by a wildcard, and it is the default. 0: by a wildcard, or not at all.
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
    """Media ranges with their qualities; one that is malformed covers nothing."""
    for member in text.split(","):
        media, *parameters = (part.strip().lower() for part in member.split(";"))
        quality = 1.0
        for parameter in parameters:
            name, _, value = parameter.partition("=")
            if name.strip() == "q":
                quality = float(value) if _QUALITY.fullmatch(value.strip()) else 0.0
        if "/" in media:
            yield media, quality
