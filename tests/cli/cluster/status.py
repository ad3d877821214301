"""Reads a loopback node's ``/v1/status``, and holds what the tests of its reports share."""

import json

from kvgossip.config import Tuning
from tests.api.server import RunningServer

TUNING = Tuning(probe_interval_ms=100, probe_timeout_ms=50)

HEALTHY = {
    "profile": "lan",
    "troubles": [],
    "warnings": [],
    "stalled_peers": [],
    "is_behind": False,
    "silent_ms": 0,
}


def members(server: RunningServer) -> dict[str, object]:
    return dict(json.loads(server.get("/v1/status").body)["members"])


def reactions(server: RunningServer) -> dict[str, list[str]]:
    return {each["problem"]: each["reactions"] for each in server.get("/v1/status").json()["health"]}
