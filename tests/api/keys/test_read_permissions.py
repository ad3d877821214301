"""A listing for an account is that of a node which holds nothing else, and costs no more."""

import json
from collections.abc import Iterator
from itertools import product
from random import Random
from typing import cast
from urllib.parse import urlencode

import pytest

from kvgossip.model.ids import Key
from kvgossip.node.replica import Replica
from tests.api.fake_authenticator import ask, trusting_node
from tests.api.server import Served, serving

NAMES = sorted(
    ("".join(letters) for size in (1, 2, 3, 4) for letters in product("aä/", repeat=size)), key=str.encode
)
SEEDS = 60
LINES = "application/x-ndjson"


@pytest.fixture(scope="module", autouse=True)
def short_or_long() -> None:
    """Run once only: no listing takes the short path."""


@pytest.fixture(scope="module")
def served() -> Iterator[Served]:
    with serving(trusting_node()) as served:
        fill(served, "kv", NAMES)
        fill(served, "mv", NAMES)
        yield served


def fill(served: Served, kind: str, names: list[str]) -> None:
    lines = [json.dumps({"key": name, "kind": kind, "value": "x"}) for name in names]
    ask(served, "write", "POST", "/v1/batch", "\n".join(lines).encode())


def listed(served: Served, rights: str, kind: str, **query: str) -> list[str]:
    """All names that are listed, page by page."""
    found: list[str] = []
    while True:
        page = ask(served, rights, "GET", f"/v1/{kind}?{urlencode({'keys': '', **query})}").json()
        found += cast(list[str], page["keys"])
        if page["cursor"] is None:
            return found
        query["cursor"] = str(page["cursor"])


def expected(prefixes: list[str], asked: str, separator: str, is_reverse: bool) -> list[str]:
    names = [name for name in NAMES if name.startswith(tuple(prefixes)) and name.startswith(asked)]
    if separator:
        cut = [name.partition(separator) if not asked else (name,) for name in names]
        names = list(dict.fromkeys("".join(parts[:2]) for parts in cut))
    return names[::-1] if is_reverse else names


@pytest.mark.sampled(12)
@pytest.mark.parametrize("rng_seed", range(SEEDS))
def test_what_may_not_be_read_is_not_there(served: Served, rng_seed: int) -> None:
    rng = Random(rng_seed)
    kind, is_reverse = rng.choice(["kv", "mv"]), rng.random() < 0.5
    prefixes = rng.sample(NAMES, rng.randint(1, 5))
    asked = rng.choice(["", "", prefixes[0][:1], prefixes[0]])
    separator = "/" if not asked and rng.random() < 0.5 else ""
    rights = ",".join(f"{rng.choice(['read', 'write'])} {prefix}" for prefix in prefixes)
    query = {"prefix": asked, "limit": rng.choice(["1", "3", "1000"]), "reverse": str(is_reverse)}
    if separator:
        query["separator"] = separator
    wanted = expected(prefixes, asked, separator, is_reverse)
    assert wanted
    assert listed(served, rights, kind, **query) == wanted
    del query["limit"]
    streamed = ask(served, rights, "GET", f"/v1/{kind}?{urlencode({**query, 'keys': ''})}", Accept=LINES)
    assert [json.loads(line) for line in streamed.body.splitlines()] == wanted
    if not separator:
        counted = ask(served, rights, "GET", f"/v1/{kind}?{urlencode({**query, 'count': ''})}")
        assert counted.json() == {"count": len(wanted)}


def test_a_listing_of_what_may_not_be_read_at_all_is_refused(served: Served) -> None:
    for target, lacks in (("/v1/kv?prefix=ä", "read ä"), ("/v1/kv?prefix=a/%C3%A4", "read a/ä")):
        answer = ask(served, "read a/a,read /", "GET", target.replace("ä", "%C3%A4"))
        assert (answer.status, answer.json()["detail"]) == (403, lacks)
    for query in ("keys", "values", "count", "prefix="):
        answer = ask(served, "operate", "GET", f"/v1/kv?{query}")
        assert (answer.status, answer.json()["detail"]) == (403, "read")


def test_a_cursor_of_another_account_shows_no_more(served: Served) -> None:
    page = ask(served, "read", "GET", "/v1/kv?keys&limit=5").json()
    query = urlencode({"keys": "", "limit": "1000", "cursor": str(page["cursor"])})
    assert ask(served, "read ä/", "GET", f"/v1/kv?{query}").json()["keys"] == expected(["ä/"], "", "", False)


@pytest.mark.long
def test_keys_that_may_not_be_read_cost_nothing(served: Served, monkeypatch: pytest.MonkeyPatch) -> None:
    fill(served, "kv", [f"many/{number:04}" for number in range(2_000)])
    fill(served, "kv", ["many/0500/mine", "many/1500/mine"])
    read: list[Key] = []
    scan = Replica.scan

    def note(self: Replica, *bounds: Key, **limits: int) -> object:
        rows = scan(self, *bounds, **limits)  # type: ignore[arg-type]
        read.extend(row[0] for row in rows)
        return rows

    monkeypatch.setattr(Replica, "scan", note)
    mine = ["many/0500/mine", "many/1500/mine"]
    assert listed(served, "read many/0500/,read many/1500/", "kv") == mine
    assert [key[1:].decode() for key in read] == mine
