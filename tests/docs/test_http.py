"""Runs the examples of docs/reference/http.md and docs/reference/admin-api.md against a real node."""

import os
import subprocess
from pathlib import Path

import pytest

from kvgossip import config
from kvgossip.api.http import body
from kvgossip.api.http_server import connection, head_parser
from kvgossip.runtime.listeners import connection_limits
from kvgossip.service import validation as idempotency
from tests.api.server import memory_node, serving
from tests.docs.console import output_matches
from tests.docs.markdown import read, rows, scripts, section
from tests.docs.nodes import has_curl, run_page
from tests.waiting import DEADLINE_S, until

PAGE = read("docs/reference/http.md")
ADMIN_PAGE = read("docs/reference/admin-api.md")

LIMITS = {
    "key length": f"1 to {config.KEY_BYTES_MAX:,} bytes of UTF-8",
    "value size": f"{config.VALUE_BYTES_MAX >> 20} MiB",
    "content type": f"{config.CONTENT_TYPE_BYTES_MAX} characters, `type/subtype`",
    "siblings of an `mv` key": f"{config.SIBLINGS_MAX}",
    "total size of the siblings of an `mv` key": f"{config.ENTRY_BYTES_MAX >> 20} MiB",
    "distinct keys written by a batch with an `Idempotency-Key`": f"{idempotency.KEYS_MAX:,}",
    "request target (path and query)": f"{head_parser.TARGET_BYTES_MAX >> 10} KiB",
    "size of one header": f"{head_parser.HEADER_BYTES_MAX >> 10} KiB",
    "total size of the headers": f"{head_parser.HEAD_BYTES_MAX >> 10} KiB",
    "number of headers": f"{head_parser.HEADERS_MAX}",
    "time to send the headers": f"{connection.HEAD_TIMEOUT_S:.0f} s",
    "time to send the body, including pauses": (
        f"{body.BODY_TIMEOUT_S:.0f} s, plus 1 s for each {body.BODY_BYTES_PER_S_MIN >> 10} KiB received"
    ),
    "open connections": (
        "[as many as the host allows](../operations/running.md#connections),"
        f" but at least {connection_limits.CONNECTIONS_MIN:,}"
    ),
    "open watches": (
        f"the process's open file limit minus {connection_limits.RESERVED_FILES:,},"
        f" but at least {connection_limits.WATCHES_MIN}"
    ),
    "idle time of a connection": f"{config.Tuning().connection_idle_ms // 1_000} s",
    "writes queued for the disk": f"{config.Tuning().staged_bytes_max >> 20} MiB",
}


@pytest.mark.slow
@has_curl
def test_the_http_examples_do_what_they_say(tmp_path: Path) -> None:
    run_page(PAGE + ADMIN_PAGE, tmp_path)


def test_every_field_of_the_fault_endpoint_is_documented() -> None:
    with serving(memory_node(allow_faults=True)) as server:
        server.put("/v1/kv/a", b"1")
        until(lambda: server.get("/v1/faults?after=0").json()["arrivals"])
        response = server.get("/v1/faults?after=0").json()
    text = section(ADMIN_PAGE, "Fault injection")
    listed = {name.strip("`") for names, _ in rows(text) for name in names.split(", ")}
    assert listed == {*response, "block", "for_s"}
    assert [name for name in response["arrivals"][0] if f"`{name}`" not in text] == []


@pytest.mark.slow
@has_curl
def test_shell_snippets_print_the_documented_output() -> None:
    printed = {
        "Sessions": ("true",),
        "Searching all data types": ('{"items": [{"key": "flags/dark-mode", "kind": "kv", "size": 4}], …',),
        "Waiting for replicas": ("HTTP/1.1 503 Service Unavailable", "…the cluster has only 1…"),
        "Batches": ('…"status":201…', '…"value_base64":"dGV4dA=="…', '…"status":201…', '…"status":204…'),
    }
    with serving(memory_node()) as server:
        for title, expected in printed.items():
            (lines,) = scripts(section(PAGE, title))
            lines = lines.replace("127.0.0.1:7700", f"127.0.0.1:{server.port}")
            environment = {**os.environ, "NO_PROXY": "127.0.0.1"}
            process = subprocess.run(
                ["bash", "-c", lines], env=environment, capture_output=True, timeout=DEADLINE_S
            )
            assert output_matches(expected, process.stdout.decode()), (title, process)


def test_documented_limits_match_the_code() -> None:
    assert {row[0]: row[1] for row in rows(section(PAGE, "Limits"))} == LIMITS
