"""Writes sample keys and files to a node, and reads back all that it holds."""

import json
from collections.abc import Callable
from pathlib import Path
from urllib.parse import quote

from tests.api.server import RunningServer
from tests.cli.commands import run_at


def fill(server: RunningServer) -> None:
    server.put("/v1/kv/flags/a", b"1", Content_Type="text/plain")
    server.put("/v1/kv/flags/b", b"2")
    server.put("/v1/kv/gone", b"x")
    server.call("DELETE", "/v1/kv/gone")
    server.put("/v1/kv/session?ttl=3600", b"ada")
    server.put("/v1/mv/cart", b"milk")
    server.put("/v1/mv/cart", b"eggs")
    server.put("/v1/mv/one", b"1")


def state(server: RunningServer) -> dict[str, object]:
    """Every key with its values, types and expiries."""
    found: dict[str, object] = {}
    for name in server.get("/v1/kv?keys").json()["keys"]:
        response = server.get(f"/v1/kv/{quote(name)}")
        header_names = ("content-type", "kv-expires")
        found[f"kv {name}"] = response.body, *(response.headers.get(header) for header in header_names)
    for name in server.get("/v1/mv?keys").json()["keys"]:
        response = server.call("GET", f"/v1/mv/{quote(name)}", headers={"Accept": "application/json"})
        siblings = json.loads(response.body)
        found[f"mv {name}"] = {
            (sibling["value"], sibling["type"], sibling.get("expires_ms")) for sibling in siblings
        }
    return found


RunImport = Callable[..., int]


def import_as(file: Path) -> RunImport:
    """Return a function that saves text, bytes or a list of JSON lines as ``file``, and imports it."""

    def run_import(server: RunningServer, content: str | bytes | list[object], *argv: str) -> int:
        if isinstance(content, list):
            content = "".join(f"{json.dumps(line)}\n" for line in content)
        file.write_bytes(content.encode() if isinstance(content, str) else content)
        return run_at(server, "import", file, *argv)

    return run_import


def stored_values(server: RunningServer) -> dict[str, str]:
    return {item["key"]: item["value"] for item in server.get("/v1/kv?values&limit=1000").json()["items"]}
