"""A browser displays a stored value, but does not run scripts in it (stored XSS).

The user who opens a value may have more permissions than its author.
"""

import subprocess
from pathlib import Path

import pytest

from tests.api.server import RunningServer
from tests.clients.browser import FLAGS
from tests.node_fixtures import server_per_module
from tests.waiting import DEADLINE_S

pytestmark = [pytest.mark.slow, pytest.mark.programs]

SCRIPT = """document.documentElement.append('ran '.repeat(3));
(async function () {
  const secret = await (await fetch('/v1/kv/secret')).text();
  await fetch('/v1/kv/loot', {method: 'PUT', body: secret});
})()"""
XHTML = "http://www.w3.org/1999/xhtml"
PAGES = {
    "text/html": f"<p>shown</p><script>{SCRIPT}</script>",
    "application/xhtml+xml": f"<html xmlns='{XHTML}'><body>shown<script>{SCRIPT}</script></body></html>",
    "image/svg+xml": (
        f"<svg xmlns='http://www.w3.org/2000/svg'><text y='20'>shown</text><script>{SCRIPT}</script></svg>"
    ),
    "text/xml": f"<a>shown<script xmlns='{XHTML}'>{SCRIPT}</script></a>",
}


node = server_per_module


def render_in_browser(node: RunningServer, key: str, home: Path) -> str:
    """Return the DOM that the browser builds from a value."""
    return subprocess.run(
        [
            *("chromium", *FLAGS, f"--user-data-dir={home}", "--virtual-time-budget=3000", "--dump-dom"),
            f"http://127.0.0.1:{node.port}/v1/kv/{key}",
        ],
        capture_output=True,
        text=True,
        timeout=DEADLINE_S,
        check=True,
    ).stdout


def test_a_value_that_curl_wrote_is_shown(node: RunningServer, tmp_path: Path) -> None:
    url = f"http://127.0.0.1:{node.port}/v1/kv/flag"
    subprocess.run(["curl", "--fail", "-X", "PUT", "-d", "включено", url], check=True, timeout=DEADLINE_S)
    assert ">включено</pre>" in render_in_browser(node, "flag", tmp_path)


@pytest.mark.parametrize("content_type", PAGES)
def test_a_script_in_a_stored_value_does_not_run(
    node: RunningServer, content_type: str, tmp_path: Path
) -> None:
    assert node.put("/v1/kv/secret", b"for the reader alone").status in (201, 204)
    assert node.put("/v1/kv/page", PAGES[content_type].encode(), Content_Type=content_type).status in (
        201,
        204,
    )
    dom = render_in_browser(node, "page", tmp_path)
    assert "shown" in dom
    assert "ran ran ran" not in dom
    assert node.get("/v1/kv/loot").status == 404
