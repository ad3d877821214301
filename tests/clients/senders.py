"""Adapters that give every HTTP client the same interface, so that one test can run with all of them."""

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

from kvgossip.client.http.async_pool import AsyncConnection
from kvgossip.client.http.connection import Connection
from kvgossip.client.http.request import HttpResponse, Request
from kvgossip.client.settings import resolve_settings
from tests.faults.conftest import need
from tests.waiting import DEADLINE_S

FETCH = """
const [url, method, headers, body] = JSON.parse(require('fs').readFileSync(0));
const sent = body === null ? undefined : Buffer.from(body, 'base64');
fetch(url, {method, headers, body: sent}).then(async answer => {
  const value = Buffer.from(await answer.arrayBuffer()).toString('base64');
  console.log(JSON.stringify([answer.status, Object.fromEntries(answer.headers), value, answer.ok]));
});
"""


@dataclass(frozen=True, slots=True)
class ClientResponse:
    status: int
    headers: dict[str, str]
    """Keyed by lowercase header name."""
    body: bytes
    is_ok: bool
    """Whether the client itself treats the response as a success."""

    def json(self) -> Any:
        return json.loads(self.body)


@dataclass(frozen=True, slots=True)
class Target:
    """The destination of requests. ``user`` and ``certificate`` are for a proxy."""

    url: str
    user: tuple[str, str] | None = None
    certificate: Path | None = None


Send = Callable[[Target, str, str, dict[str, str], bytes | None], ClientResponse]
"""Takes the target, method, path, headers and body."""


def basic(user: tuple[str, str]) -> str:
    """Return the value of the ``Authorization`` header for Basic authentication."""
    return "Basic " + b64encode(":".join(user).encode()).decode()


def send_with_curl(
    target: Target, method: str, path: str, headers: dict[str, str], body: bytes | None
) -> ClientResponse:
    need("curl")
    command = ["curl", "--silent", "--show-error", "--fail-with-body", "--include", "--path-as-is"]
    command += ["--user", ":".join(target.user)] if target.user else []
    command += ["--cacert", str(target.certificate)] if target.certificate else []
    for name, value in headers.items():
        command += ["--header", f"{name}: {value}"]
    command += [] if body is None else ["--data-binary", "@-"]
    result = subprocess.run(
        [*command, "--request", method, target.url + path],
        input=body or b"",
        capture_output=True,
        timeout=DEADLINE_S,
    )
    assert result.returncode in (0, 22), result.stderr
    head, _, value = result.stdout.partition(b"\r\n\r\n")
    while head.startswith(b"HTTP/1.1 100"):  # curl sends Expect: 100-continue before a large body
        head, _, value = value.partition(b"\r\n\r\n")
    status, *lines = head.decode().split("\r\n")
    received: dict[str, str] = {}
    for line in lines:
        name, text = line.split(": ", 1)
        received[name.lower()] = ", ".join(filter(None, (received.get(name.lower()), text)))
    return ClientResponse(int(status.split()[1]), received, value, not result.returncode)


def send_with_requests(
    target: Target, method: str, path: str, headers: dict[str, str], body: bytes | None
) -> ClientResponse:
    verify = str(target.certificate) if target.certificate else True
    response = requests.request(
        method,
        target.url + path,
        headers=headers,
        data=body,
        auth=target.user,
        verify=verify,
        timeout=DEADLINE_S,
    )
    received = {name.lower(): text for name, text in response.headers.items()}
    return ClientResponse(response.status_code, received, response.content, response.ok)


def send_with_fetch(
    target: Target, method: str, path: str, headers: dict[str, str], body: bytes | None
) -> ClientResponse:
    """Use the ``fetch`` of Node.js, which takes the certificate from an environment variable."""
    need("node")
    if target.user:
        headers = {**headers, "Authorization": basic(target.user)}
    request = [target.url + path, method, headers, None if body is None else b64encode(body).decode()]
    result = subprocess.run(
        ["node", "-e", FETCH],
        input=json.dumps(request).encode(),
        capture_output=True,
        timeout=DEADLINE_S,
        env={
            **os.environ,
            **({"NODE_EXTRA_CA_CERTS": str(target.certificate)} if target.certificate else {}),
        },
    )
    assert result.returncode == 0, result.stderr
    status, received, value, is_ok = json.loads(result.stdout)
    return ClientResponse(status, received, b64decode(value), is_ok)


def send_with_client(
    target: Target, method: str, path: str, headers: dict[str, str], body: bytes | None
) -> ClientResponse:
    node_order, credentials = resolve_settings(target.url, None, target.certificate)
    connection = Connection(node_order.first, DEADLINE_S, credentials)
    try:
        return _convert_response(
            connection.send(_request(target, method, path, headers, body), connect_timeout_s=DEADLINE_S)
        )
    finally:
        connection.close()


def send_with_async_client(
    target: Target, method: str, path: str, headers: dict[str, str], body: bytes | None
) -> ClientResponse:
    async def send() -> HttpResponse:
        node_order, credentials = resolve_settings(target.url, None, target.certificate)
        connection = AsyncConnection(node_order.first, DEADLINE_S, credentials)
        try:
            return await connection.send(
                _request(target, method, path, headers, body), connect_timeout_s=DEADLINE_S
            )
        finally:
            connection.close()

    return _convert_response(asyncio.run(send()))


def _request(target: Target, method: str, path: str, headers: dict[str, str], body: bytes | None) -> Request:
    return Request(
        method, path, body, {**headers, **({"Authorization": basic(target.user)} if target.user else {})}
    )


def _convert_response(response: HttpResponse) -> ClientResponse:
    received = {name.lower(): ", ".join(response.headers.get_all(name)) for name in response.headers}
    return ClientResponse(response.status, received, response.body, response.status < 400)


SENDERS: dict[str, Send] = {
    "curl": send_with_curl,
    "requests": send_with_requests,
    "fetch": send_with_fetch,
    "kvgossip": send_with_client,
    "kvgossip-async": send_with_async_client,
}
