"""Keys that an account may not read affect neither the result nor the cost of its listings."""

import json
from collections.abc import Iterator
from itertools import product
from random import Random
from typing import cast
from urllib.parse import urlencode

import pytest

from kvgossip.model.ids import Key
from kvgossip.replica.writes.committed_rows import RowReader
from tests.api.fake_authenticator import request_as, trusting_node
from tests.api.server import RunningServer, serving
from tests.suites import cases

NAMES = sorted(
    ("".join(letters) for size in (1, 2, 3, 4) for letters in product("aä/", repeat=size)), key=str.encode
)
SEEDS = 60
LINES = "application/x-ndjson"


@pytest.fixture(scope="module", autouse=True)
def request_path_mode() -> None:
    """Run only once, because listings never take the fast path."""


@pytest.fixture(scope="module")
def server() -> Iterator[RunningServer]:
    with serving(trusting_node()) as server:
        fill(server, "kv", NAMES)
        fill(server, "mv", NAMES)
        yield server


def fill(server: RunningServer, kind: str, names: list[str]) -> None:
    lines = [json.dumps({"key": name, "kind": kind, "value": "x"}) for name in names]
    request_as(server, "write", "POST", "/v1/batch", "\n".join(lines).encode())


def listed(server: RunningServer, permissions: str, kind: str, **query: str) -> list[str]:
    """All names that are listed, page by page."""
    names: list[str] = []
    while True:
        page = request_as(server, permissions, "GET", f"/v1/{kind}?{urlencode({'keys': '', **query})}").json()
        names += cast(list[str], page["keys"])
        if page["cursor"] is None:
            return names
        query["cursor"] = str(page["cursor"])


def expected(prefixes: list[str], requested_prefix: str, separator: str, is_reverse: bool) -> list[str]:
    names = [name for name in NAMES if name.startswith(tuple(prefixes)) and name.startswith(requested_prefix)]
    if separator:
        cut = [name.partition(separator) if not requested_prefix else (name,) for name in names]
        names = list(dict.fromkeys("".join(parts[:2]) for parts in cut))
    return names[::-1] if is_reverse else names


@cases("rng_seed", range(SEEDS), quick=3, ci=13)
def test_listing_omits_unreadable_keys(server: RunningServer, rng_seed: int) -> None:
    rng = Random(rng_seed)
    kind, is_reverse = rng.choice(["kv", "mv"]), rng.random() < 0.5
    prefixes = rng.sample(NAMES, rng.randint(1, 5))
    requested_prefix = rng.choice(["", "", prefixes[0][:1], prefixes[0]])
    separator = "/" if not requested_prefix and rng.random() < 0.5 else ""
    permissions = ",".join(f"{rng.choice(['read', 'write'])} {prefix}" for prefix in prefixes)
    query = {"prefix": requested_prefix, "limit": rng.choice(["1", "3", "1000"]), "reverse": str(is_reverse)}
    if separator:
        query["separator"] = separator
    expected_names = expected(prefixes, requested_prefix, separator, is_reverse)
    assert expected_names
    assert listed(server, permissions, kind, **query) == expected_names
    del query["limit"]
    streamed = request_as(
        server, permissions, "GET", f"/v1/{kind}?{urlencode({**query, 'keys': ''})}", Accept=LINES
    )
    assert [json.loads(line) for line in streamed.body.splitlines()] == expected_names
    if not separator:
        counted = request_as(server, permissions, "GET", f"/v1/{kind}?{urlencode({**query, 'count': ''})}")
        assert counted.json() == {"count": len(expected_names)}


def test_listing_of_entirely_unreadable_range_is_403(server: RunningServer) -> None:
    for target, missing_permission in (("/v1/kv?prefix=ä", "read ä"), ("/v1/kv?prefix=a/%C3%A4", "read a/ä")):
        response = request_as(server, "read a/a,read /", "GET", target.replace("ä", "%C3%A4"))
        assert (response.status, response.json()["detail"]) == (403, missing_permission)
    for query in ("keys", "values", "count", "prefix="):
        response = request_as(server, "operate", "GET", f"/v1/kv?{query}")
        assert (response.status, response.json()["detail"]) == (403, "read")


def test_cursor_from_another_account_grants_no_access(server: RunningServer) -> None:
    page = request_as(server, "read", "GET", "/v1/kv?keys&limit=5").json()
    query = urlencode({"keys": "", "limit": "1000", "cursor": str(page["cursor"])})
    assert request_as(server, "read ä/", "GET", f"/v1/kv?{query}").json()["keys"] == expected(
        ["ä/"], "", "", False
    )


@pytest.mark.slow
def test_unreadable_keys_are_not_scanned(server: RunningServer, monkeypatch: pytest.MonkeyPatch) -> None:
    fill(server, "kv", [f"many/{number:04}" for number in range(2_000)])
    fill(server, "kv", ["many/0500/mine", "many/1500/mine"])
    read: list[Key] = []
    scan = RowReader.scan

    def recording_scan(self: RowReader, *bounds: Key, **limits: int) -> object:
        rows = scan(self, *bounds, **limits)  # type: ignore[arg-type]
        read.extend(row[0] for row in rows)
        return rows

    monkeypatch.setattr(RowReader, "scan", recording_scan)
    readable = ["many/0500/mine", "many/1500/mine"]
    assert listed(server, "read many/0500/,read many/1500/", "kv") == readable
    assert [key[1:].decode() for key in read] == readable
