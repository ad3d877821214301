"""One table of cases runs through single requests, batches and the embedded node, with equal results."""

import asyncio
import json
from base64 import b64decode, b64encode
from contextlib import asynccontextmanager

import aiohttp
import pytest

from kvgossip import AsyncClient, Node, RejectedError
from kvgossip.api.http.problem import Problem
from kvgossip.client.http.request import Call, ClientOperation, Request
from kvgossip.embedded.operations import STATUS_BY_REASON
from kvgossip.lab.local_cluster import free_addresses
from kvgossip.model.causality.node_clock import NodeClock
from kvgossip.model.gc.horizon import INITIAL_HORIZON
from kvgossip.model.tokens.session_token import Session, decode_session, encode_session
from kvgossip.replica.interface.effects import Now
from kvgossip.replica.interface.results import RejectReason
from kvgossip.service.errors import Reason
from tests.waiting import DEADLINE_S

TEXT, JSON, BYTES = "text/plain", "application/json", "application/octet-stream"
ELEMENT = {"set": "member", "map": "field"}
LATER = "later"
"""A step that lets two minutes pass."""


def op(action, kind="kv", element=None, body=b"", type="", ttl=None, number=0):  # noqa: A002
    return ClientOperation(action, kind, "", element, body, type, ttl, number)


def value(body, type=BYTES, *, has_ttl=False):  # noqa: A002
    return [(body, type, has_ttl)]


GET, FIELD, MEMBER = op("get"), op("get", "map", "f"), op("get", "set", "m")
CASES = {
    "a missing key": [(GET, []), (op("touch", ttl="60"), "missing"), (op("delete"), "done")],
    "a value": [
        (op("put", body=b"\xff\0"), "created"),
        (GET, value(b"\xff\0")),
        (op("put", body=b"two", type=TEXT), "done"),
        (GET, value(b"two", TEXT)),
        (op("delete"), "done"),
        (GET, []),
        (op("put"), "created"),
        (GET, value(b"")),
    ],
    "a TTL": [
        (op("put", body=b"v", ttl="60"), "created"),
        (GET, value(b"v", has_ttl=True)),
        (op("touch"), "done"),
        (GET, value(b"v")),
        (op("touch", ttl="60"), "done"),
        LATER,
        (GET, []),
    ],
    "a counter": [
        (op("add", number=5, ttl="60"), 5),
        (op("add", number=-7), -2),
        (GET, value(b"-2", TEXT, has_ttl=True)),
        (op("add", number=10**18 - 1), "out-of-range"),
        (op("put", body=b"text"), "done"),
        (op("add", number=1), "not-a-number"),
    ],
    "siblings": [
        (op("get", "mv"), []),
        (op("put", "mv", body=b"a"), "created"),
        (op("put", "mv", body=b"b", type=TEXT, ttl="60"), "done"),
        (op("get", "mv"), value(b"a") + value(b"b", TEXT, has_ttl=True)),
        LATER,
        (op("get", "mv"), value(b"a")),
        (op("delete", "mv"), "done"),
        (op("get", "mv"), []),
    ],
    "a set": [
        (op("delete", "set", "m"), "done"),
        (op("put", "set", "m", type=TEXT), "created"),
        (MEMBER, value(b"")),
        (op("put", "set", "m", ttl="60"), "done"),
        (MEMBER, value(b"", has_ttl=True)),
        (op("delete", "set", "m"), "done"),
        (MEMBER, []),
    ],
    "a map with a TTL": [
        (op("touch", "map", ttl="60"), "missing"),
        (op("add", "map", "f", number=2), 2),
        (op("touch", "map", ttl="60"), "done"),
        (FIELD, value(b"2", JSON, has_ttl=True)),
        LATER,
        (FIELD, []),
    ],
    "bad input": [
        (op("put", type="no type"), "bad-content-type"),
        (op("put", ttl="0"), "bad-ttl"),
        (op("put", body=bytes((1 << 20) + 1)), "value-too-large"),
        (op("put", "map", "f" * 1_024), "bad-key"),
        (GET, []),
    ],
}


def outcome(action, status, problem, number):
    if status == 404:
        return [] if action == "get" else "missing"
    if status >= 400:
        return problem["type"].removeprefix("/problems/")
    return number if action == "add" else "created" if status == 201 else "done"


def values_in(documents, field):
    return [(b64decode(item[field]), item["type"], "expires_ms" in item) for item in documents]


async def by_request(node, http, step):
    query = {ELEMENT.get(step.kind): step.element, "ttl": step.duration}
    query |= {"add": {"add": step.number}, "touch": {"ttl": step.duration or "never"}}.get(step.action, {})
    async with http.request(
        step.action.upper() if step.action in ("get", "put", "delete") else "POST",
        f"/v1/{step.kind}/{step.key}",
        params={name: text for name, text in query.items() if text is not None},
        data=step.body or None,
        headers={"Content-Type": step.type or BYTES, "Accept": JSON if step.kind == "mv" else "*/*"},
    ) as reply:
        body, status = await reply.read(), reply.status
    if step.action != "get" or status >= 400:
        document = json.loads(body or "null")
        return outcome(step.action, status, document, document)
    if step.kind == "mv":
        return values_in(json.loads(body), "value")
    return value(body, reply.headers.get("Content-Type", BYTES), has_ttl="Kv-Expires" in reply.headers)


async def by_batch(node, http, step):
    line = {"op": step.action, "kind": step.kind, "key": step.key, ELEMENT.get(step.kind): step.element}
    line["ttl"] = int(step.duration) if step.duration else "never" if step.action == "touch" else None
    if step.action == "put":
        line |= {"value_base64": b64encode(step.body).decode(), "type": step.type}
    line["add"] = step.number if step.action == "add" else None
    body = json.dumps({name: field for name, field in line.items() if field is not None})
    async with http.post("/v1/batch", data=body) as reply:
        result = json.loads(await reply.read())
    if step.action != "get" or result["status"] >= 400:
        return outcome(step.action, result["status"], result.get("problem"), result.get("number"))
    return (
        values_in(result["siblings"], "value") if step.kind == "mv" else values_in([result], "value_base64")
    )


async def by_embedded(node, http, step):
    try:
        result = await node._execute(Call(Request("", "", operation=step), None))
    except RejectedError as error:
        return error.problem
    if step.action == "get":
        entries = result.entries if step.kind == "mv" else [result] * (result is not None)
        return [(item.body, item.type, item.expires_ms is not None) for item in entries]
    if step.action == "touch":
        return "done" if result else "missing"
    return result if step.action == "add" else "created" if result.is_new else "done"


FRONT_ENDS = (by_request, by_batch, by_embedded)


@asynccontextmanager
async def running():
    (address,) = free_addresses(1)
    async with Node(listen=address, peer_listen="127.0.0.1:0") as node:
        yield node, f"http://{address}"


@pytest.mark.slow
@pytest.mark.parametrize("writer", FRONT_ENDS)
@pytest.mark.parametrize("case", CASES)
def test_all_front_ends_give_the_same_results(case, writer):
    """One front end writes, and all of them read."""

    async def main():
        async with running() as (node, url), aiohttp.ClientSession(url) as http:
            for row in CASES[case]:
                if row is LATER:
                    now = node._node.now()
                    node._node.now = lambda now=now: Now(now.monotonic_ms, now.wall_ms + 120_000)
                    continue
                step, expected = row
                for front_end in FRONT_ENDS if step.action == "get" else (writer,):
                    assert await front_end(node, http, step._replace(key="k")) == expected, (front_end, step)

    asyncio.run(main())


async def use_everything(kv):
    """Return the results of the calls that the table does not reach."""

    async def attempt(call):
        try:
            return await call
        except RejectedError as error:
            return type(error), error.status, error.problem

    tags, site = kv.sets["tags"], kv.maps["site"]
    first = await kv.set("a/1", {"n": 1}, replicas=1)
    results = [
        first.replicas,
        await attempt(kv.set("a/1", 2, if_absent=True)),
        await attempt(kv.set("x" * 2_000, 1)),
    ]
    results += [await attempt(kv.delete("a/1", if_match=etag)) for etag in ('"other"', "unquoted", None)]
    results += [(await kv.get_entry("a/1")).etag == first.etag, await kv.touch("a/1", 60, if_match=first)]
    batch = kv.batch().get("a/2", "none").set("a/2", b"\xff").get("a/2").set("a/3", 1, ttl=0).delete("a/9")
    results += [
        getattr(item, "problem", getattr(item, "is_new", item))
        for item in await batch.run(raise_errors=False)
    ]
    many = kv.batch()
    for number in range(1_200):
        many.set(f"b/{number:04}", number).get(f"b/{number:04}")
    results += [
        (await many.run())[1::2],
        [pair async for pair in kv.items()],
        [key async for key in kv.list("a")],
    ]
    results += [await kv.count("b/"), await kv.delete_prefix("b/"), await kv.get("a/2", max_staleness=5)]
    results += [await kv.counter("n").add(2, idempotency_key="once") for _ in range(2)] + [
        await kv.counter("n").get()
    ]
    context = (await kv.mv.set("m", 1)).context
    await kv.mv.set("m", 2)
    await kv.mv.set("m", 3, context=context)
    results += [
        [(key, item.values) async for key, item in kv.mv.items()],
        await attempt(kv.mv.set("o", 1, context=context)),
    ]
    results += [await tags.update("abc"[i] for i in range(3)), await tags.update(["c", "d"], ttl=60)]
    results += [
        await tags.difference_update(["a", "z"]),
        await tags.pop(),
        await tags.has("c"),
        await tags.copy(),
    ]
    await site.update({"text": "t", "bytes": b"\0", "list": [1], "object": {"a": None}, "n": 4})
    results += [await site.add("n", 3), await site.sum(), await site.count(), await site.setdefault("n", 0)]
    results += [
        await site.pop("text"),
        await site.copy(),
        await site.touch(60),
        [name async for name in kv.maps],
    ]
    await site.replace({"only": 1})
    await tags.clear()
    results += [await site.copy(), await tags.count(), await kv.sets.has("tags"), await kv.maps.count()]
    changes = kv.watch("a/")
    results += [(await anext(changes)).value for _ in range(2)]
    await kv.resume(kv.session).delete("a/2")
    results += [await anext(changes), await kv.resume("forged").get("a/1"), kv.resume(None).session]
    await changes.aclose()
    return results


@pytest.mark.slow
def test_the_embedded_node_returns_what_the_client_returns():
    async def main():
        # One batch waits for 1,200 consecutive commits, which can exceed the default timeout under load.
        async with (
            running() as (embedded, _),
            running() as (_, url),
            AsyncClient(url, timeout=DEADLINE_S) as client,
        ):
            assert await use_everything(embedded) == await use_everything(client)
            assert embedded._node.key_feed.count == 0

    asyncio.run(main())


def test_a_batch_reads_an_element_after_the_ttl_that_it_gave_its_collection():
    async def main():
        lines = [
            {"op": "touch", "kind": "set", "key": "s", "ttl": 60},
            {"op": "get", "kind": "set", "key": "s", "member": "m"},
        ]
        async with running() as (node, url), aiohttp.ClientSession(url) as http:
            await node.sets["s"].add("m")
            async with http.post("/v1/batch", data="\n".join(map(json.dumps, lines)) + "\n") as reply:
                touched, read = map(json.loads, (await reply.read()).splitlines())
        assert read["expires_ms"] == touched["expires_ms"]

    asyncio.run(main())


def test_every_reason_has_the_same_status_in_all_front_ends():
    assert {rejection.value for rejection in RejectReason} <= {reason.value for reason in Reason}
    for reason in Reason:
        problem = Problem[reason.name]
        assert (problem.type, problem.status) == (f"/problems/{reason.value}", STATUS_BY_REASON[reason])


def test_a_range_delete_that_finds_only_tombstones_adds_them_to_the_session():
    async def main():
        async with running() as (node, _):
            await node.set("p/1", 1)
            await node.delete_prefix("p/")
            again = node.resume()
            assert await again.delete_prefix("p/") == 0
            (tombstone,) = node._node.replica.rows.get(b"\1p/1").dots()
            assert decode_session(node._node.secret, again.session).observed.covers(tombstone)

    asyncio.run(main())


def test_values_that_json_would_escape_fit_into_a_batch():
    async def main():
        async with running() as (_, url), AsyncClient(url) as client:
            await client.maps["m"].update({"f": bytes(900_000)})
            await client.batch().set("k", "\x1b" * 400_000).run()
            assert (await client.maps["m"].get("f"), await client.get("k")) == (
                bytes(900_000),
                "\x1b" * 400_000,
            )

    asyncio.run(main())


@pytest.mark.slow
def test_an_embedded_node_gives_up_a_lost_session_once_and_keeps_its_later_writes(caplog):
    async def main():
        async with running() as (node, _):
            secret = node._node.secret
            lost = encode_session(secret, Session(NodeClock({7: ((1, 1),)})), INITIAL_HORIZON)
            resumed = node.resume(f"{lost}, not a token!")
            await asyncio.gather(resumed.set("w", 1), resumed.get("q", max_staleness=60))
            observed = decode_session(secret, resumed.session).observed
            assert observed.covers(node._node.replica.rows.get(b"\1w").dot)
            assert node.resume(lost)._caller.can_serve_now()
            await node.get("w")
        assert decode_session(secret, node.session).observed == observed
        assert caplog.text.count("starts a new session") == 1

    asyncio.run(main())
