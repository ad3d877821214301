"""``/v1/faults``: cut this node off from peers, silently. Only in a node started with ``--allow-faults``.

    POST {"drop_to": ["n2"], "drop_from": ["n2", "127.0.0.1:7711"], "for_s": 60}    replaces the rules
    GET                                                        shows them and what they dropped
    GET ?after=17                                              and how later writes came to this node
    DELETE                                                     heals everything

A peer is named by its node name or by the address that it advertises to peers.
"""

import json

from kvgossip.api.access import permit_of
from kvgossip.api.http.body import read_body
from kvgossip.api.http.problem import Problem, ProblemError
from kvgossip.api.http.query import Query
from kvgossip.api.http.request import Request
from kvgossip.api.http.response import Answer, Json, json_answer
from kvgossip.api.keys.items import NAMES
from kvgossip.model.ids import OF_CLIENTS, Address, collection_of, element_name, is_element, kind_of, name_of
from kvgossip.runtime.arrival_recorder import Arrival, Laboratory
from kvgossip.runtime.node import Node

PARAMETERS = ("after",)
RULES_BYTES_MAX = 64 << 10
FOR_S_MAX = 86_400
_LISTS = ("drop_to", "drop_from")
_TIME = "for_s"


async def get(node: Node, request: Request, query: Query) -> Answer:
    laboratory = _allowed(node)
    if "after" not in query:
        return json_answer(_rules_json(laboratory))
    text = query["after"]
    if not (text.isascii() and text.isdigit() and len(text) < 16):
        raise ProblemError(Problem.BAD_PARAMETER, "after must be the sequence number of an arrival, or 0")
    rights = permit_of(request).rights
    arrivals = [
        _arrival_json(arrival)
        for arrival in laboratory.arrivals_after(int(text))
        if kind_of(arrival.key) in OF_CLIENTS and rights.may_read(name_of(arrival.key))
    ]
    return json_answer(_rules_json(laboratory) | _state_json(node) | {"arrivals": arrivals})


async def post(node: Node, request: Request) -> Answer:
    laboratory = _allowed(node)
    body = await read_body(
        request, problem=Problem.BAD_FAULTS, limit="rules_bytes_max", bytes_max=RULES_BYTES_MAX
    )
    to, from_, for_s = _parse(body)
    by_name = _addresses_by_name(node)
    laboratory.faults.replace(to=_resolve(to, by_name), from_=_resolve(from_, by_name), for_s=for_s)
    return json_answer(_rules_json(laboratory))


async def delete(node: Node, request: Request) -> Answer:
    laboratory = _allowed(node)
    laboratory.faults.replace(to=(), from_=())
    return json_answer(_rules_json(laboratory))


def _allowed(node: Node) -> Laboratory:
    if node.laboratory is None:
        raise ProblemError(
            Problem.UNKNOWN_PATH, "fault injection is disabled; start the node with --allow-faults"
        )
    return node.laboratory


def _rules_json(laboratory: Laboratory) -> dict[str, Json]:
    faults = laboratory.faults
    heals_in_s = faults.heals_in_s
    return {
        "drop_to": sorted(faults.dropping_to),
        "drop_from": sorted(faults.dropping_from),
        "heals_in_s": None if heals_in_s is None else round(heals_in_s, 1),
        "changed_at_ms": faults.changed_at_ms,
        "frames_dropped_to": faults.frames_dropped_to,
        "frames_dropped_from": faults.frames_dropped_from,
    }


def _state_json(node: Node) -> dict[str, Json]:
    """What a laboratory asks each node for, in one answer."""
    status, tuning = node.replica.status(), node.settings.tuning
    return {
        "node": status.name,
        "peer": node.replica.members(node.now())[0].member.peer,
        "root": status.root,
        "entries": status.entry_count,
        "rumors_sent": status.counters.get("rumors_sent", 0),
        "fanout": tuning.fanout,
        "own_fanout": tuning.own_fanout,
    }


def _arrival_json(arrival: Arrival) -> Json:
    key, kind = arrival.key, kind_of(arrival.key)
    whole = collection_of(key) if is_element(key) else key
    part = {NAMES[kind]: element_name(key).decode()} if is_element(key) else {}
    return {
        "number": arrival.number,
        "at_ms": arrival.at_ms,
        "kind": kind.name.lower(),
        "key": name_of(whole).decode(),
        **part,
        "by": arrival.way.value,
        "from": arrival.sender or None,
    }


def _parse(body: bytes) -> tuple[list[str], list[str], float | None]:
    try:
        document = json.loads(body)
    except (ValueError, RecursionError):
        raise ProblemError(Problem.BAD_FAULTS, "the body is not valid JSON") from None
    if not isinstance(document, dict) or not set(document) <= {*_LISTS, _TIME}:
        raise ProblemError(
            Problem.BAD_FAULTS,
            "the body must be a JSON object with no fields other than drop_to, drop_from and for_s",
        )
    lists = [document.get(rule, []) for rule in _LISTS]
    if not all(isinstance(names, list) and all(isinstance(name, str) for name in names) for names in lists):
        raise ProblemError(
            Problem.BAD_FAULTS, "drop_to and drop_from must be arrays of node names or addresses"
        )
    for_s = document.get(_TIME)
    is_time = isinstance(for_s, int | float) and not isinstance(for_s, bool) and 0 < for_s <= FOR_S_MAX
    if for_s is not None and not is_time:
        raise ProblemError(
            Problem.BAD_FAULTS, f"for_s must be a positive number of seconds, at most {FOR_S_MAX}"
        )
    return lists[0], lists[1], for_s


def _addresses_by_name(node: Node) -> dict[str, list[Address]]:
    by_name: dict[str, list[Address]] = {}
    for status in node.replica.members(node.now()):
        by_name.setdefault(status.member.name, []).append(status.member.peer)
    return by_name


def _resolve(names: list[str], by_name: dict[str, list[Address]]) -> list[Address]:
    """The addresses of ``names``. An unknown name is refused: a fault that hits no node tests nothing."""
    addresses: list[Address] = []
    for name in names:
        if name in by_name:
            addresses += by_name[name]
        elif ":" in name:
            addresses.append(Address(name))
        else:
            raise ProblemError(
                Problem.BAD_FAULTS, f"no node is named {name!r}; give the name of a known node, or host:port"
            )
    return addresses
