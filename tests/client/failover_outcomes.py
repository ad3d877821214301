"""Scripted requests and responses for the failover state machine."""

import json

import pytest

from kvgossip.client.http.failover import NodeOrder
from kvgossip.client.http.request import Headers, HttpResponse, Request
from kvgossip.client.nodes.node_url import parse_urls

READ, WRITE = Request("GET", "/v1/kv/a"), Request("PUT", "/v1/kv/a", b"")


def make_response(status, problem="", session=None):
    lines = "Content-Type: application/problem+json\n" if problem else ""
    if session:
        lines += f"Kv-Session: {session}\n"
    document = {"type": f"/problems/{problem}", "title": "", "detail": ""}
    return HttpResponse(status, Headers(f"\n{lines}"), json.dumps(document).encode() if problem else b"")


def make_node_order(count=3):
    return NodeOrder(parse_urls(",".join(f"http://n{number}:1" for number in range(count))))


def finish(attempts, outcome):
    with pytest.raises(StopIteration):
        attempts.send(outcome)


NOT_READY, UNKNOWN = make_response(503, "not-ready"), make_response(503, "outcome-unknown")
