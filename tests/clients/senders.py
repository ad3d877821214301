"""One way to send a request with each client, so that all of them can be given the same tasks."""

import asyncio
import json
import os
import subprocess
from base64 import b64decode, b64encode
from collections.abc import Callable
from dataclasses import dataclass
from pathlib import Path
from typing import Any

import requests

from kvgossip.client.http.async_connection import AsyncConnection
from kvgossip.client.http.connection import Connection
from kvgossip.client.http.request import Reply, Request
from kvgossip.client.settings import find_nodes
from tests.faults.conftest import need

TIMEOUT_S = 30

FETCH = """
const [url, method, headers, body] = JSON.parse(require('fs').readFileSync(0));
const sent = body === null ? undefined : Buffer.from(body, 'base64');
fetch(url, {method, headers, body: sent}).then(async answer => {
  const value = Buffer.from(await answer.arrayBuffer()).toString('base64');
  console.log(JSON.stringify([answer.status, Object.fromEntries(answer.headers), value, answer.ok]));
});
"""


@dataclass(frozen=True, slots=True)
class Answer:
    status: int
    headers: dict[str, str]
    """By their names in lower case."""
    body: bytes
    is_ok: bool
    """What the client itself takes for success."""

    def json(self) -> Any:
        return json.loads(self.body)


@dataclass(frozen=True, slots=True)
class Target:
    """Where requests go. ``user`` and ``certificate`` are those of a proxy."""

    url: str
    user: tuple[str, str] | None = None
    certificate: Path | None = None


Send = Callable[[Target, str, str, dict[str, str], bytes | None], Answer]
"""Method, path, headers, body."""


def basic(user: tuple[str, str]) -> str:
    """The header ``Authorization``."""
    return "Basic " + b64encode(":".join(user).encode()).decode()


def by_curl(to: Target, method: str, path: str, headers: dict[str, str], body: bytes | None) -> Answer:
    need("curl")
    command = ["curl", "--silent", "--show-error", "--fail-with-body", "--include", "--path-as-is"]
    command += ["--user", ":".join(to.user)] if to.user else []
    command += ["--cacert", str(to.certificate)] if to.certificate else []
    for name, value in headers.items():
        command += ["--header", f"{name}: {value}"]
    command += [] if body is None else ["--data-binary", "@-"]
    done = subprocess.run(
        [*command, "--request", method, to.url + path],
        input=body or b"",
        capture_output=True,
        timeout=TIMEOUT_S,
    )
    assert done.returncode in (0, 22), done.stderr
    head, _, value = done.stdout.partition(b"\r\n\r\n")
    while head.startswith(b"HTTP/1.1 100"):  # curl asks before it sends much
        head, _, value = value.partition(b"\r\n\r\n")
    status, *lines = head.decode().split("\r\n")
    received: dict[str, str] = {}
    for line in lines:
        name, text = line.split(": ", 1)
        received[name.lower()] = ", ".join(filter(None, (received.get(name.lower()), text)))
    return Answer(int(status.split()[1]), received, value, not done.returncode)


def by_requests(to: Target, method: str, path: str, headers: dict[str, str], body: bytes | None) -> Answer:
    verify = str(to.certificate) if to.certificate else True
    answer = requests.request(
        method, to.url + path, headers=headers, data=body, auth=to.user, verify=verify, timeout=TIMEOUT_S
    )
    received = {name.lower(): text for name, text in answer.headers.items()}
    return Answer(answer.status_code, received, answer.content, answer.ok)


def by_fetch(to: Target, method: str, path: str, headers: dict[str, str], body: bytes | None) -> Answer:
    """Of Node.js, which reads the certificate from a variable."""
    need("node")
    if to.user:
        headers = {**headers, "Authorization": basic(to.user)}
    request = [to.url + path, method, headers, None if body is None else b64encode(body).decode()]
    done = subprocess.run(
        ["node", "-e", FETCH],
        input=json.dumps(request).encode(),
        capture_output=True,
        timeout=TIMEOUT_S,
        env={**os.environ, **({"NODE_EXTRA_CA_CERTS": str(to.certificate)} if to.certificate else {})},
    )
    assert done.returncode == 0, done.stderr
    status, received, value, is_ok = json.loads(done.stdout)
    return Answer(status, received, b64decode(value), is_ok)


def by_kvgossip(to: Target, method: str, path: str, headers: dict[str, str], body: bytes | None) -> Answer:
    """The client for Python."""
    turn, access = find_nodes(to.url, None, to.certificate)
    connection = Connection(turn.first, TIMEOUT_S, access)
    try:
        return _answer(connection.ask(_request(to, method, path, headers, body), connect_s=TIMEOUT_S))
    finally:
        connection.close()


def by_kvgossip_async(
    to: Target, method: str, path: str, headers: dict[str, str], body: bytes | None
) -> Answer:
    async def ask() -> Reply:
        turn, access = find_nodes(to.url, None, to.certificate)
        connection = AsyncConnection(turn.first, TIMEOUT_S, access)
        try:
            return await connection.ask(_request(to, method, path, headers, body), connect_s=TIMEOUT_S)
        finally:
            connection.close()

    return _answer(asyncio.run(ask()))


def _request(to: Target, method: str, path: str, headers: dict[str, str], body: bytes | None) -> Request:
    return Request(method, path, body, {**headers, **({"Authorization": basic(to.user)} if to.user else {})})


def _answer(reply: Reply) -> Answer:
    received = {name.lower(): ", ".join(reply.headers.get_all(name)) for name in reply.headers}
    return Answer(reply.status, received, reply.body, reply.status < 400)


SENDERS: dict[str, Send] = {
    "curl": by_curl,
    "requests": by_requests,
    "fetch": by_fetch,
    "kvgossip": by_kvgossip,
    "kvgossip-async": by_kvgossip_async,
}
