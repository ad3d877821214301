"""The usual mistakes with a causal context get a hint that leads to the fix."""

import json

import pytest

from tests.api.server import RunningServer
from tests.cli.in_process import run_in_process

MISTAKES = [
    ("", "empty"),
    ("%header{{kv-context}}", "curl 7.84"),
    ("null", "empty"),
    ("$context", "not expanded"),
    ('"{context}"', "remove the quotes"),
    ("'{context}'", "remove the quotes"),
    ("Kv-Context: {context}", "after the colon"),
    ("context: {context}", "after the colon"),
    ("{etag}", "is an ETag"),
    ("{version}", "is an ETag"),
    ("{context:.42}", "cut off"),
    ("{foreign}", "another key"),
]


@pytest.fixture
def tokens(server: RunningServer) -> dict[str, str]:
    server.call("DELETE", "/v1/mv/cart")
    server.put("/v1/mv/cart", b"milk")
    headers = server.get("/v1/mv/cart").headers
    return {
        "context": headers["kv-context"],
        "etag": headers["etag"],
        "version": headers["etag"].strip('"'),
        "foreign": server.put("/v1/mv/other", b"").headers["kv-context"],
    }


def set_cart(server: RunningServer, *flags: str):
    return run_in_process("set", "--mv", "cart", "x", *flags, "--url", f"http://127.0.0.1:{server.port}")


@pytest.mark.parametrize(("template", "hint"), [*MISTAKES, ("{context}\r", "carriage return")])
def test_damaged_context_is_explained(server: RunningServer, tokens, template: str, hint: str) -> None:
    text = template.format(**tokens)
    for method in ("GET", "PUT", "DELETE"):
        head = f"{method} /v1/mv/cart HTTP/1.1\r\nHost: localhost\r\nConnection: close\r\nKv-Context: {text}"
        response = server.send_raw(f"{head}\r\nContent-Length: 0\r\n\r\n".encode()).decode()
        assert response.startswith("HTTP/1.1 400")
        assert hint in response
    line = json.dumps({"kind": "mv", "key": "cart", "value": "x", "context": text})
    assert hint in server.call("POST", "/v1/batch", line.encode()).body.decode()
    assert hint in set_cart(server, "--context", text).stderr
    assert server.get("/v1/mv/cart").body == b"milk"


@pytest.mark.parametrize(
    ("target", "header", "template", "status"),
    [
        ("mv/cart?context=x", "Accept", "*/*", 400),
        ("kv/cart?context=x", "Accept", "*/*", 400),
        ("kv/cart", "Kv-Context", "{context}", 400),
        ("mv/cart", "If-Match", "{context}", 400),
        ("mv/cart", "If-Match", '"{context}"', 412),
        ("mv/cart", "X-Riak-Vclock", "{context}", 400),
    ],
)
def test_misplaced_context_names_the_header(
    server: RunningServer, tokens, target: str, header: str, template: str, status: int
) -> None:
    for method in ("PUT", "DELETE"):
        response = server.call(method, f"/v1/{target}", b"", {header: template.format(**tokens)})
        assert response.status == status
        assert "Kv-Context" in response.body.decode()


def test_context_of_several_lines_is_explained(server: RunningServer, tokens) -> None:
    assert "line break" in set_cart(server, "--context", f"{tokens['context']}\nmilk").stderr


def test_context_as_if_match_names_the_flag(server: RunningServer, tokens) -> None:
    assert "--context" in set_cart(server, "--if-match", tokens["context"]).stderr


def test_stale_etag_and_padded_context_are_not_taken_for_mistakes(server: RunningServer, tokens) -> None:
    assert set_cart(server, "--context", f" {tokens['context']} ").returncode == 0
    assert b"context" not in server.put("/v1/mv/cart", b"", If_Match=tokens["etag"]).body
