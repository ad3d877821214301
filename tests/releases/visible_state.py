"""The state of a node as clients see it over HTTP, and its representation in ``data.json``.

That file may be read years later, so values are saved with their expiry times, and ``VisibleRow.at`` returns
what remains at a given time. The longest TTL is ten years.
"""

import time
from base64 import b64decode
from collections.abc import Iterable, Iterator, Mapping
from dataclasses import dataclass, replace
from hashlib import sha256
from typing import Any
from urllib.parse import quote, urlencode

import msgspec

from kvgossip.lab.local_cluster import NodeProcess
from tests.faults.calls import Client, Response

KINDS = ("kv", "mv")


@dataclass(frozen=True, slots=True, order=True)
class VisibleValue:
    """The value of a ``kv`` key, or one sibling of an ``mv`` key."""

    dot: str
    type: str
    size: int
    sha256: str
    expires_ms: int | None


@dataclass(frozen=True, slots=True)
class VisibleRow:
    """A key as a GET shows it."""

    kind: str
    key: str
    status: int
    etag: str
    is_deleted: bool
    values: tuple[VisibleValue, ...]

    def at(self, now_ms: int) -> VisibleRow:
        """The row without the values that have expired."""
        values = tuple(value for value in self.values if not value.expires_ms or value.expires_ms > now_ms)
        if values == self.values:
            return self
        expired_count = len(self.values) - len(values)
        etag = f'{self.etag[:-1]}-{expired_count}"' if values else self.etag  # release 0.1.0 kept it
        return replace(self, values=values, etag=etag, status=(404, 200, 300)[min(len(values), 2)])

    def after_gc(self) -> VisibleRow:
        """Return this row as it appears once its tombstone has been collected."""
        return replace(self, etag="", is_deleted=False) if self.status == 404 else self


@dataclass(frozen=True, slots=True)
class SavedContext:
    """A causal context from a GET of an ``mv`` key, and the dots of the values returned with it."""

    key: str
    context: str
    dots: tuple[str, ...]


@dataclass(frozen=True, slots=True)
class Reading:
    """The response to a GET of a counter, a set, a map, an element, a renewed value, or history."""

    target: str
    status: int
    body: str
    """Empty for a 404."""
    etag: str | None
    expires_ms: int | None


@dataclass(frozen=True, slots=True)
class Directory:
    """The expected contents of one data directory. ``handed`` lists the contexts issued to clients."""

    root: str
    entries: int
    members: tuple[str, ...]
    rows: tuple[VisibleRow, ...]
    handed: tuple[SavedContext, ...]
    session: str | None = None
    """A ``Kv-Session`` token that has observed every write. None for release 0.1.0, which has no sessions."""
    watch_token: str | None = None
    """The token of a caught-up watch on all ``kv`` keys. None for release 0.1.0."""
    readings: tuple[Reading, ...] = ()
    """From release 0.3.0 on. Their TTLs have either passed already, or last ten years."""


@dataclass(frozen=True, slots=True)
class Contents:
    """The expected contents of a release's data directories, by name."""

    cluster: str
    directories: Mapping[str, Directory]

    def to_json(self) -> str:
        """Encode with one row per line, for readable diffs."""
        text = msgspec.json.encode(self).decode()
        return text.replace('{"kind"', '\n{"kind"').replace('{"target"', '\n{"target"') + "\n"

    @staticmethod
    def from_json(text: str) -> Contents:
        return msgspec.json.decode(text, type=Contents)


def read_row(client: Client, kind: str, key: str) -> VisibleRow:
    """Read a key that has an entry."""
    response = client.call("GET", target(kind, key), headers={"Accept": "application/json"})
    values = () if response.status == 404 else tuple(sorted(_values(kind, response)))
    is_deleted = response.headers.get("kv-deleted") == "true"
    version = response.headers.get("etag", "").replace("-json", "")
    return VisibleRow(kind, key, response.status, version, is_deleted, values)


def take_reading(client: Client, target: str) -> Reading:
    response = client.call("GET", target)
    if response.status == 404:
        return Reading(target, 404, "", None, None)
    expires_ms = int(response.headers["kv-expires"]) if "kv-expires" in response.headers else None
    body = response.body.decode(errors="backslashreplace")
    return Reading(target, response.status, body, response.headers.get("etag"), expires_ms)


def read_watch(client: Client, token: str | None = None) -> tuple[list[Mapping[str, Any]], str]:
    """The events of all ``kv`` keys since ``token``, and the next token. Without one, all that is there."""
    events: list[Mapping[str, Any]] = []
    while True:
        parameters = {"wait": "1"} | ({} if token is None else {"token": token})
        page = client.call("GET", f"/v1/kv?watch&keys&{urlencode(parameters)}").json()
        events += page["events"]
        token = page["token"]
        if page["present"]:
            return events, token


def list_keys(client: Client, kind: str) -> list[str]:
    """The keys that have a value, page by page."""
    listed: list[str] = []
    parameters = {"keys": "", "limit": "1000"}
    while True:
        page = client.call("GET", f"/v1/{kind}?{urlencode(parameters)}").json()
        listed += page["keys"]
        if page["cursor"] is None:
            return listed
        parameters["cursor"] = page["cursor"]


def target(kind: str, key: str) -> str:
    return f"/v1/{kind}/{quote(key, safe='')}"


def siblings(response: Response) -> Iterator[tuple[str, bytes]]:
    """Dot and body of each value of an ``mv`` key that was read as JSON."""
    for sibling in response.json() if response.status in (200, 300) else ():
        yield sibling["dot"], b64decode(sibling["value"])


def _values(kind: str, response: Response) -> Iterator[VisibleValue]:
    if kind == "kv":
        headers = response.headers
        expires_ms = int(headers["kv-expires"]) if "kv-expires" in headers else None
        yield _value(response.body, headers["kv-dot"], headers["content-type"], expires_ms)
        return
    for sibling in response.json():
        yield _value(b64decode(sibling["value"]), sibling["dot"], sibling["type"], sibling.get("expires_ms"))


def _value(body: bytes, dot: str, content_type: str, expires_ms: int | None) -> VisibleValue:
    return VisibleValue(dot, content_type, len(body), sha256(body).hexdigest(), expires_ms)


def check_rows(node: NodeProcess, rows: Iterable[VisibleRow], *, allow_gc: bool = False) -> None:
    """Assert that a node returns these rows, both individually and in listings.

    With ``allow_gc``, tombstones may have been garbage collected.
    """
    now_ms = time.time_ns() // 1_000_000
    expected = [row.at(now_ms) for row in rows]
    client = Client(node)
    for row in expected:
        seen = read_row(client, row.kind, row.key)
        assert seen == row or (allow_gc and seen == row.after_gc())
    for kind in KINDS:
        live = [row.key for row in expected if row.kind == kind and row.values]
        keys = {row.key for row in expected if row.kind == kind}
        assert [key for key in list_keys(client, kind) if key in keys] == sorted(live, key=str.encode)
    client.close()


def check_readings(node: NodeProcess, readings: Iterable[Reading]) -> None:
    """Assert that a node shows these counters, sets, maps, TTLs and versions."""
    client = Client(node)
    for reading in readings:
        assert take_reading(client, reading.target) == reading
    client.close()
