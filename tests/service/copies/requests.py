"""The kinds of request: their data, their form in each front end that has them, and their effect.

In all texts, ``KEY`` stands for the cell's key, ``OLD_ETAG`` and ``LATEST_ETAG`` for its versions, and
``CONTEXT`` for the causal context of the latest one. A read must return the word ``latest``.
"""

import json
from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass, field
from enum import Enum, auto
from functools import reduce
from typing import Any, NamedTuple

JOB_SIZE = 200
"""The writes of a large batch, which a node commits and confirms in several groups."""


class Role(Enum):
    """What a request needs from other nodes."""

    READ = auto()
    """Their writes."""
    WRITE = auto()
    """Their acknowledgments."""
    DELETE = auto()
    """Both, because it removes what they have stored."""
    DEPENDENT = auto()
    """Their responses before it is stored, because it has a condition, resets a TTL, or is an increment."""
    CONFLICT = auto()
    """Their writes, which fail its condition."""
    MISS = auto()
    """Their writes, which have deleted the key whose TTL it resets."""


class Data(NamedTuple):
    """Two requests, each a method, a target and perhaps a body."""

    old: str = ""
    latest: str = ""


class Effect(NamedTuple):
    """What a local GET of ``target`` returns on a node that has the request's result."""

    target: str
    status: int = 200
    body: str | None = None
    has_ttl: bool = False


@dataclass(frozen=True)
class Request:
    name: str
    role: Role
    data: Data
    effect: Effect | None = None
    http: str = ""
    headers: Mapping[str, str] = field(default_factory=dict)
    lines: Sequence[Mapping[str, object]] = ()
    """The lines of a batch, whose ``key`` defaults to the cell's."""
    python: Callable[[Any, Any], Any] | None = None
    """Takes a client and the cell."""
    command: str = ""
    is_repeat: bool = False
    """True if the latest write has had the same effect."""

    @property
    def is_for_one_key(self) -> bool:
        is_element_write = self.role is not Role.READ and ("member=" in self.http or "field=" in self.http)
        return is_element_write or " /v1/kv/" in self.http or " /v1/mv/" in self.http

    @property
    def changes_data(self) -> bool:
        return self.role in (Role.WRITE, Role.DELETE, Role.DEPENDENT) and not self.is_repeat


def _put_lines(count: int) -> str:
    return "\n".join(json.dumps({"key": f"KEY/{index}", "value": "old"}) for index in range(count))


def _run_large_batch(kv, cell):
    keys = (f"{cell.key}/{index}" for index in range(JOB_SIZE))
    return reduce(lambda batch, key: batch.set(key, "mine"), keys, kv.batch()).run()


IDEMPOTENCY_KEY = {"Idempotency-Key": "once"}
IF_ABSENT = {"If-None-Match": "*"}

NOTHING = Data()
REPLACED = Data("PUT /v1/kv/KEY old", "PUT /v1/kv/KEY latest")
CREATED = Data(latest="PUT /v1/kv/KEY latest")
DELETED = Data("PUT /v1/kv/KEY old", "DELETE /v1/kv/KEY")
INCREMENTED = Data(latest="POST /v1/kv/KEY?add=1")
"""With ``IDEMPOTENCY_KEY``."""
SIBLINGS = Data("PUT /v1/mv/KEY old", "PUT /v1/mv/KEY latest")
MV_CREATED = Data(latest="PUT /v1/mv/KEY latest")
PREFIX = Data("PUT /v1/kv/KEY/old 1", "PUT /v1/kv/KEY/latest 1")
LARGE_PREFIX = Data(f"POST /v1/batch {_put_lines(JOB_SIZE)}", PREFIX.latest)
SET = Data("PUT /v1/set/KEY?member=old", "PUT /v1/set/KEY?member=latest")
MAP = Data("PUT /v1/map/KEY?field=old old", "PUT /v1/map/KEY?field=f latest")

WRITTEN = Effect("/v1/kv/KEY", body="mine")
UNCHANGED = Effect("/v1/kv/KEY", body="latest")
ABSENT = Effect("/v1/kv/KEY", 404)
COUNTED_ONCE = Effect("/v1/kv/KEY", body="1")

# fmt: off
REQUESTS = (
    Request(
        "get", Role.READ, REPLACED,
        http="GET /v1/kv/KEY", lines=[{"op": "get"}], command="get KEY",
        python=lambda kv, cell: kv.get(cell.key),
    ),
    Request(
        "mv-get", Role.READ, MV_CREATED,
        http="GET /v1/mv/KEY", lines=[{"op": "get", "kind": "mv"}], command="get --mv KEY",
        python=lambda kv, cell: kv.mv.get(cell.key),
    ),
    Request(
        "list", Role.READ, PREFIX,
        http="GET /v1/kv?prefix=KEY/", command="list KEY/",
        python=lambda kv, cell: kv.list(f"{cell.key}/"),
    ),
    Request(
        "set-read", Role.READ, SET,
        http="GET /v1/set/KEY", command="set-list KEY",
        python=lambda kv, cell: kv.sets[cell.key].copy(),
    ),
    Request(
        "field-read", Role.READ, MAP,
        http="GET /v1/map/KEY?field=f", lines=[{"op": "get", "kind": "map", "field": "f"}],
        command="map-get KEY f", python=lambda kv, cell: kv.maps[cell.key].get("f"),
    ),
    Request(
        "history", Role.READ, REPLACED,
        http="GET /v1/history/kv/KEY", command="history KEY",
        python=lambda kv, cell: kv.history.versions(cell.key),
    ),
    Request(
        "batch-get", Role.READ, REPLACED,
        lines=[{"op": "get"}], command="batch FILE",
        python=lambda kv, cell: kv.batch().get(cell.key).run(),
    ),

    Request(
        "put", Role.WRITE, REPLACED, WRITTEN,
        http="PUT /v1/kv/KEY mine", lines=[{"op": "put", "value": "mine"}], command="set KEY mine",
        python=lambda kv, cell: kv.set(cell.key, "mine"),
    ),
    Request(
        "mv-put", Role.WRITE, MV_CREATED, Effect("/v1/mv/KEY", body="mine"),
        http="PUT /v1/mv/KEY mine", headers={"Kv-Context": "CONTEXT"},
        lines=[{"op": "put", "kind": "mv", "value": "mine", "context": "CONTEXT"}],
        command="set --mv KEY mine --context=CONTEXT",
        python=lambda kv, cell: kv.mv.set(cell.key, "mine", context=cell.fill("CONTEXT")),
    ),
    Request(
        "increment", Role.DEPENDENT, NOTHING, COUNTED_ONCE,
        http="POST /v1/kv/KEY?add=1", lines=[{"op": "add", "add": 1}],
        python=lambda kv, cell: kv.counter(cell.key).add(),
    ),
    Request(
        "member-add", Role.WRITE, NOTHING, Effect("/v1/set/KEY?member=mine", 204),
        http="PUT /v1/set/KEY?member=mine", lines=[{"op": "put", "kind": "set", "member": "mine"}],
        python=lambda kv, cell: kv.sets[cell.key].add("mine"),
    ),
    Request(
        "map-update", Role.WRITE, NOTHING, Effect("/v1/map/KEY?field=g", body="mine"),
        http='PATCH /v1/map/KEY {"f": "mine", "g": "mine"}',
    ),
    Request(
        "field-put", Role.WRITE, MAP, Effect("/v1/map/KEY?field=f", body="mine"),
        http="PUT /v1/map/KEY?field=f mine",
        lines=[{"op": "put", "kind": "map", "field": "f", "value": "mine"}],
        python=lambda kv, cell: kv.maps[cell.key].set("f", "mine"),
    ),
    Request(
        "field-increment", Role.DEPENDENT, NOTHING, Effect("/v1/map/KEY?field=f", body="1"),
        http="POST /v1/map/KEY?field=f&add=1", headers=IDEMPOTENCY_KEY,
        python=lambda kv, cell: kv.maps[cell.key].add("f", idempotency_key="once"),
    ),
    Request(
        "batch-put", Role.WRITE, NOTHING, Effect(f"/v1/kv/KEY/{JOB_SIZE - 1}", body="mine"),
        lines=[{"op": "put", "key": f"KEY/{index}", "value": "mine"} for index in range(JOB_SIZE)],
        command="batch FILE", python=_run_large_batch,
    ),

    Request(
        "delete", Role.DELETE, REPLACED, ABSENT,
        http="DELETE /v1/kv/KEY", lines=[{"op": "delete"}], command="delete KEY",
        python=lambda kv, cell: kv.delete(cell.key),
    ),
    Request(
        "counter-delete", Role.DELETE, INCREMENTED, ABSENT,
        http="DELETE /v1/kv/KEY", lines=[{"op": "delete"}], command="delete KEY",
        python=lambda kv, cell: kv.delete(cell.key),
    ),
    Request(
        "repeated-delete", Role.DELETE, DELETED, ABSENT, is_repeat=True,
        http="DELETE /v1/kv/KEY", lines=[{"op": "delete"}], command="delete KEY",
        python=lambda kv, cell: kv.delete(cell.key),
    ),
    Request(
        "mv-delete", Role.DELETE, SIBLINGS, Effect("/v1/mv/KEY", 404),
        http="DELETE /v1/mv/KEY", lines=[{"op": "delete", "kind": "mv"}], command="delete --mv KEY",
        python=lambda kv, cell: kv.mv.delete(cell.key),
    ),
    Request(
        "member-delete", Role.DELETE, SET, Effect("/v1/set/KEY?member=latest", 404),
        http="DELETE /v1/set/KEY?member=latest", lines=[{"op": "delete", "kind": "set", "member": "latest"}],
        command="set-remove KEY latest", python=lambda kv, cell: kv.sets[cell.key].discard("latest"),
    ),
    Request(
        "set-delete", Role.DELETE, SET, Effect("/v1/set/KEY?member=latest", 404),
        http="DELETE /v1/set/KEY", command="set-remove KEY --all",
        python=lambda kv, cell: kv.sets[cell.key].clear(),
    ),
    Request(
        "map-delete", Role.DELETE, MAP, Effect("/v1/map/KEY?field=f", 404),
        http="DELETE /v1/map/KEY", command="map-remove KEY --all",
        python=lambda kv, cell: kv.maps[cell.key].clear(),
    ),
    Request(
        "prefix-delete", Role.DELETE, LARGE_PREFIX, Effect("/v1/kv/KEY/latest", 404),
        http="DELETE /v1/kv?prefix=KEY/", command="delete --prefix KEY/ --yes",
        python=lambda kv, cell: kv.delete_prefix(f"{cell.key}/"),
    ),

    Request(
        "put-if-absent", Role.DEPENDENT, DELETED, WRITTEN,
        http="PUT /v1/kv/KEY mine", headers=IF_ABSENT, command="set KEY mine --if-absent",
        python=lambda kv, cell: kv.set(cell.key, "mine", if_absent=True),
    ),
    Request(
        "put-if-match", Role.DEPENDENT, REPLACED, WRITTEN,
        http="PUT /v1/kv/KEY mine", headers={"If-Match": "LATEST_ETAG"},
        command="set KEY mine --if-match LATEST_ETAG",
        python=lambda kv, cell: kv.set(cell.key, "mine", if_match=cell.fill("LATEST_ETAG")),
    ),
    Request(
        "touch", Role.DEPENDENT, CREATED, UNCHANGED._replace(has_ttl=True),
        http="POST /v1/kv/KEY?ttl=3600", lines=[{"op": "touch", "ttl": 3600}],
        python=lambda kv, cell: kv.touch(cell.key, 3600),
    ),
    Request(
        "idempotent-increment", Role.DEPENDENT, NOTHING, COUNTED_ONCE,
        http="POST /v1/kv/KEY?add=1", headers=IDEMPOTENCY_KEY,
        python=lambda kv, cell: kv.counter(cell.key).add(idempotency_key="once"),
    ),
    Request(
        "repeated-increment", Role.DEPENDENT, INCREMENTED, COUNTED_ONCE, is_repeat=True,
        http="POST /v1/kv/KEY?add=1", headers=IDEMPOTENCY_KEY,
        python=lambda kv, cell: kv.counter(cell.key).add(idempotency_key="once"),
    ),

    Request(
        "put-not-absent", Role.CONFLICT, CREATED, UNCHANGED,
        http="PUT /v1/kv/KEY mine", headers=IF_ABSENT, command="set KEY mine --if-absent",
        python=lambda kv, cell: kv.set(cell.key, "mine", if_absent=True),
    ),
    Request(
        "mv-put-not-absent", Role.CONFLICT, MV_CREATED, Effect("/v1/mv/KEY", body="latest"),
        http="PUT /v1/mv/KEY mine", headers=IF_ABSENT, command="set --mv KEY mine --if-absent",
    ),
    Request(
        "put-outdated", Role.CONFLICT, REPLACED, UNCHANGED,
        http="PUT /v1/kv/KEY mine", headers={"If-Match": "OLD_ETAG"},
        command="set KEY mine --if-match OLD_ETAG",
        python=lambda kv, cell: kv.set(cell.key, "mine", if_match=cell.fill("OLD_ETAG")),
    ),
    Request(
        "delete-outdated", Role.CONFLICT, REPLACED, UNCHANGED,
        http="DELETE /v1/kv/KEY", headers={"If-Match": "OLD_ETAG"},
        python=lambda kv, cell: kv.delete(cell.key, if_match=cell.fill("OLD_ETAG")),
    ),
    Request(
        "touch-deleted", Role.MISS, DELETED, ABSENT,
        http="POST /v1/kv/KEY?ttl=3600", lines=[{"op": "touch", "ttl": 3600}],
        python=lambda kv, cell: kv.touch(cell.key, 3600),
    ),
)
# fmt: on
