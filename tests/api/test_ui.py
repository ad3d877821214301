"""The pages of a node as a browser gets them; ``tests/clients/pages`` looks at them in one."""

import re
from base64 import b64encode
from hashlib import sha256

import pytest

from kvgossip.api.routes.table import NOWHERE, find_place
from kvgossip.api.ui.document import FOLDER
from tests.api.server import Served, memory_node, serving

PARTS = sorted(path for path in FOLDER.iterdir() if path.suffix in (".html", ".css", ".js"))
SVG = "http://www.w3.org/2000/svg"
"""The name of a kind of element, which no browser asks for."""


def test_the_root_leads_to_the_page(served: Served) -> None:
    answer = served.get("/")
    assert (answer.status, answer.headers["location"]) == (303, "ui")


def test_a_page_runs_its_own_scripts_and_no_others(served: Served) -> None:
    answer = served.get("/ui")
    policy = answer.headers["content-security-policy"]
    assert "sandbox" not in policy
    assert "unsafe" not in policy
    assert "script-src 'self'" not in policy, "every stored value comes from the same origin"
    scripts = re.findall(rb"<script>(.*?)</script>", answer.body, re.DOTALL)
    assert len(scripts) > 3
    for script in scripts:
        assert f"'sha256-{b64encode(sha256(script).digest()).decode()}'" in policy
    assert b'src="' not in answer.body


def test_a_browser_that_has_the_page_is_not_sent_it_again(served: Served) -> None:
    first = served.get("/ui")
    again = served.call("GET", "/ui", headers={"If-None-Match": first.headers["etag"]})
    assert (again.status, again.body) == (304, b"")
    assert first.headers["cache-control"] == "no-cache"


def test_the_laboratory_is_there_only_where_faults_are_allowed(served: Served) -> None:
    assert served.get("/ui/lab").problem == "unknown-path"
    with serving(memory_node(allow_faults=True)) as allowed:
        assert allowed.get("/ui/lab").status == 200


@pytest.mark.parametrize("part", PARTS, ids=lambda path: path.name)
def test_no_page_names_another_host(part) -> None:  # type: ignore[no-untyped-def]
    named = {url for url in re.findall(r"https?://[\w.]+[^\"'`\s]*", part.read_text("utf-8")) if url != SVG}
    assert not named


def test_the_pages_ask_for_paths_that_exist() -> None:
    asked = {
        path
        for part in PARTS
        for path in re.findall(r"[\"'`](/v1/\w[\w/]*)", part.read_text("utf-8").replace("${kind}", "kv"))
    }
    assert len(asked) > 10
    for path in asked:
        assert find_place(path) is not NOWHERE or find_place(f"{path}/x") is not NOWHERE, path


def test_pages_of_the_members_may_use_a_node_of_the_laboratory() -> None:
    with serving(memory_node(allow_faults=True)) as served:
        api = served.node.replica.members(served.node.now())[0].member.api
        port = api.rpartition(":")[2]
        for origin, is_allowed in (
            (f"http://{api}", True),
            (f"http://localhost:{port}", True),
            ("http://127.0.0.1:1", False),
            ("http://evil.example", False),
        ):
            answer = served.call("GET", "/v1/faults", headers={"Origin": origin})
            assert (answer.headers.get("access-control-allow-origin") == origin) is is_allowed
