"""Tells the holders of one key about each other, so that only the last one deletes it.

The map ``KEY~holders`` has two kinds of fields, each named after the ETag of a version, and each with a TTL:

* A *claim* says that the holder which wrote that version still wants the key, and with which value.
* A *release* says that no holder is behind that version any more. It is a field of its own, so it cancels
  the claim in whichever order the two are written.

A holder that ends writes its releases, and then reads the map. Of several that end at once, at least one
therefore finds no claim. A lone holder never writes to the map. Claims are advisory: without them, a standby
writes the key again in its next round.

Redis listings, exports and diffs omit these fields, and recognize them by format (``model/holder_claim.py``).
"""

import json
import os
import re
from base64 import b64decode, b64encode
from collections.abc import Callable, Iterable
from contextlib import suppress
from typing import Any, NamedTuple, Self

from kvgossip.client import listings
from kvgossip.client.http.request import Call, ClientOperation, HttpResponse, build_request, expect_status
from kvgossip.client.http.urls import RawText, Text
from kvgossip.client.keep_alive.steps import Send, Steps, Version, format_ttl

MAP_SUFFIX = "~holders"
"""A permission is a prefix, so one for the key also covers the map.

Whoever can write a claim can choose the key's next value. The suffix therefore starts with none of the usual
separators, or a permission for ``web.`` would cover the claims of ``web``.
"""


def is_claim_field(name: str) -> bool:
    return re.fullmatch(r'claim "[^" ]+" [0-9a-f]{8}|release "[^" ]+"', name) is not None


class Claim(NamedTuple):
    version: Version
    until_s: float
    """In Unix time, by the node's clock. The holder has a round before then, unless it is dead."""


class Roster(NamedTuple):
    """The contents of the map."""

    claims: list[Claim]
    released: set[str]

    @classmethod
    def of_fields(cls, fields: Iterable[tuple[str, Any]]) -> Self:
        roster = cls([], set())
        for name, value in fields:
            kind, _, rest = name.partition(" ")
            etag = rest.partition(" ")[0]
            if kind == "release":
                roster.released.add(etag)
            elif kind == "claim":
                with suppress(KeyError, TypeError, ValueError):  # any client can write to the map
                    body, timestamp = b64decode(value["value_base64"]), tuple(map(int, value["stamp"]))
                    version = Version(body, etag, timestamp, content_type=str(value["type"]))
                    roster.claims.append(Claim(version, float(value["until_s"])))
        return roster

    def next_owner(self, body: bytes | None) -> Claim | None:
        """Return the longest claim for the value ``body``, or else for the newest value that has one."""
        claims = [claim for claim in self.claims if claim.version.etag not in self.released]
        if claims and all(claim.version.body != body for claim in claims):
            body = max(claims, key=lambda claim: claim.version.timestamp).version.body
        matching = (claim for claim in claims if claim.version.body == body)
        return max(matching, key=lambda claim: claim.until_s, default=None)


class ClaimCalls:
    """Builds the calls for the map of one key."""

    def __init__(self, key: Text) -> None:
        self._name: Text = key + MAP_SUFFIX if isinstance(key, str) else RawText(key + MAP_SUFFIX.encode())
        self._author = os.urandom(4).hex()

    def read(self, send: Callable[[Call[Any]], Send]) -> Steps[Roster]:
        fields: list[tuple[str, Any]] = []
        for page in listings.elements("map", self._name):
            fields += yield send(page)
        return Roster.of_fields(fields)

    def claim(self, claim: Claim, now_s: float) -> Call[None]:
        version = claim.version
        value = {
            "value_base64": b64encode(version.body or b"").decode(),
            "type": version.content_type,
            "stamp": version.timestamp,
            "until_s": claim.until_s,
        }
        # A holder and its successor may both file a claim, and the shorter must not overwrite the longer.
        return self._put(f"claim {version.etag} {self._author}", value, claim.until_s - now_s)

    def release(self, etag: str, ttl_s: float) -> Call[None]:
        return self._put(f"release {etag}", True, ttl_s)

    def _put(self, field: str, value: object, ttl_s: float) -> Call[None]:
        def read(response: HttpResponse) -> None:
            expect_status(response, 201, 204)

        body, ttl = json.dumps(value).encode(), format_ttl(ttl_s)
        operation = ClientOperation("put", "map", self._name, field, body, "application/json", ttl)
        request = build_request(operation, may_retry=True)
        return Call(request._replace(must_be_from_node=True), read, lambda _: None)
