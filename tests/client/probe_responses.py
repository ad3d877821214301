"""Scripted responses to the probes with which a follower looks for a better node."""

import json

import pytest

from kvgossip.client.http.request import Headers, HttpResponse
from kvgossip.client.nodes.node_url import NodeUrl
from kvgossip.errors import INCOMPLETE_DATA_PREFIX, READ_ONLY_PREFIX
from kvgossip.replica.watches.resume import RESET_TOKEN_UNKNOWN

URLS = [NodeUrl(False, name, 1, "", None, name) for name in ("n1", "n2")]
CURRENT = {"present": True, "events": []}
COLLECTED = {"present": False, "events": [{"event": "reset", "reason": "garbage-collected since"}]}


def reply(body, status=200, **headers):
    lines = "".join(f"{name.replace('_', '-')}: {value}\n" for name, value in headers.items())
    text = body if isinstance(body, str) else json.dumps(body)
    return HttpResponse(status, Headers(f"\n{lines}"), text.encode())


def run(attempts, *responses):
    next(attempts)
    for each in responses[:-1]:
        attempts.send(each)
    with pytest.raises(StopIteration) as stop:
        attempts.send(responses[-1])
    return stop.value.value


def members(*peers, phi=8):
    rows = [
        {"is_self": False, "state": state, "heard_ms_ago": heard_ms, "phi": phi} for state, heard_ms in peers
    ]
    return reply({"members": [{"is_self": True}, *rows]})


DOUBT = reply(f"ok\n{INCOMPLETE_DATA_PREFIX}has not reached its seeds\n")
READ_ONLY = reply(f"ok\n{READ_ONLY_PREFIX}no space\n")
HEALTHY = reply(CURRENT, Kv_Health="ok")
BEHIND = reply({"present": False, "events": []}, Kv_Health="ok")
UNKNOWN = reply({"events": [{"event": "reset", "reason": RESET_TOKEN_UNKNOWN}]}, Kv_Health="ok")
CONNECTED = members(("alive", 900), ("down", 9_000))
