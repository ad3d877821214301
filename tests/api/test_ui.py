"""The web UI as served over HTTP. ``tests/clients/pages`` tests it in a browser."""

import re
from base64 import b64encode
from hashlib import sha256

import pytest

from kvgossip.api.routes.table import UNKNOWN_RESOURCE, find_resource
from kvgossip.api.ui.handlers import ASSET_DIRECTORY
from tests.api.server import RunningServer, memory_node, serving

ASSETS = sorted(path for path in ASSET_DIRECTORY.iterdir() if path.suffix in (".html", ".css", ".js"))
SVG_NAMESPACE = "http://www.w3.org/2000/svg"
"""An XML namespace, which browsers never fetch."""


def test_root_redirects_to_ui(server: RunningServer) -> None:
    response = server.get("/")
    assert (response.status, response.headers["location"]) == (303, "ui")


def test_a_page_runs_its_own_scripts_and_no_others(server: RunningServer) -> None:
    response = server.get("/ui")
    policy = response.headers["content-security-policy"]
    assert "sandbox" not in policy
    assert "unsafe" not in policy
    assert "script-src 'self'" not in policy, "every stored value comes from the same origin"
    scripts = re.findall(rb"<script>(.*?)</script>", response.body, re.DOTALL)
    assert len(scripts) > 3
    for script in scripts:
        assert f"'sha256-{b64encode(sha256(script).digest()).decode()}'" in policy
    assert b'src="' not in response.body


def test_cached_page_is_304(server: RunningServer) -> None:
    first = server.get("/ui")
    again = server.call("GET", "/ui", headers={"If-None-Match": first.headers["etag"]})
    assert (again.status, again.body) == (304, b"")
    assert first.headers["cache-control"] == "no-cache"


def test_lab_requires_allow_faults(server: RunningServer) -> None:
    assert server.get("/ui/lab").problem == "unknown-path"
    with serving(memory_node(allow_faults=True)) as allowed:
        assert allowed.get("/ui/lab").status == 200


@pytest.mark.parametrize("asset", ASSETS, ids=lambda path: path.name)
def test_no_page_names_another_host(asset) -> None:  # type: ignore[no-untyped-def]
    urls = {
        url
        for url in re.findall(r"https?://[\w.]+[^\"'`\s]*", asset.read_text("utf-8"))
        if url != SVG_NAMESPACE
    }
    assert not urls


def test_pages_request_only_existing_endpoints() -> None:
    requested = {
        path
        for asset in ASSETS
        for path in re.findall(r"[\"'`](/v1/\w[\w/]*)", asset.read_text("utf-8").replace("${kind}", "kv"))
    }
    assert len(requested) > 10
    for path in requested:
        assert (
            find_resource(path) is not UNKNOWN_RESOURCE or find_resource(f"{path}/x") is not UNKNOWN_RESOURCE
        ), path


def test_allow_faults_permits_member_origins() -> None:
    with serving(memory_node(allow_faults=True)) as server:
        api = server.node.replica.members(server.node.now())[0].member.api
        port = api.rpartition(":")[2]
        for origin, is_allowed in (
            (f"http://{api}", True),
            (f"http://localhost:{port}", True),
            ("http://127.0.0.1:1", False),
            ("http://evil.example", False),
        ):
            response = server.call("GET", "/v1/faults", headers={"Origin": origin})
            assert (response.headers.get("access-control-allow-origin") == origin) is is_allowed
