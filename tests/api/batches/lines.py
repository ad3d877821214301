"""Sends the lines of a batch, and parses the lines of its response."""

import json
from typing import cast

from tests.api.server import HttpResult, RunningServer

Line = dict[str, object]


def send(server: RunningServer, *documents: object) -> list[Line]:
    """Every element is a line: bytes as they are, anything else as JSON."""
    raw = [line if isinstance(line, bytes) else json.dumps(line).encode() for line in documents]
    return result_lines(server.call("POST", "/v1/batch", b"\n".join(raw)))


def result_lines(response: HttpResult) -> list[Line]:
    assert (response.status, response.headers["content-type"]) == (200, "application/x-ndjson")
    assert "server" not in response.headers
    return [cast(Line, json.loads(line)) for line in response.body.splitlines()]


def problem(line: Line) -> tuple[object, str]:
    document = cast(Line, line["problem"])
    assert document["status"] == line["status"]
    return line["status"], str(document["type"]).removeprefix("/problems/")
