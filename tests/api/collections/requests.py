"""Requests for sets, maps and counters, and a disk that is too full for them."""

import json

import pytest

from tests.api.server import RunningServer


def delete(server: RunningServer, target: str):
    return server.call("DELETE", target)


def post(server: RunningServer, target: str, body: bytes = b"", method: str = "POST", **headers: str):
    return server.call(method, target, body, headers={n.replace("_", "-"): v for n, v in headers.items()})


def members(server: RunningServer, name: str) -> list[str]:
    return json.loads(server.get(f"/v1/set/{name}").body)["members"]


def fill_disk(server: RunningServer, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(server.node.replica.group_commit._store, "full_reason", "no room")
