"""Headless Chromium, and test pages that report which requests to a node succeeded.

The browser can reach only this host, because it resolves only the names that a test configures.
"""

import json
import os
import subprocess
from collections.abc import Iterator
from contextlib import contextmanager
from http.client import HTTPConnection
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path
from queue import Queue
from threading import Thread
from typing import Any

from tests.waiting import DEADLINE_S

NETWORK_CHANGED = '"net_error":-21'
"""The error that Chromium logs when it aborts a request because a network interface changed."""
VISITS_MAX = 10
FLAGS = (
    *("--headless=new", "--no-sandbox", "--disable-gpu", "--disable-dev-shm-usage", "--no-first-run"),
    *("--disable-background-networking", "--disable-component-update", "--disable-sync"),
)

PAGE = """<!doctype html><title>a page</title><script>
const ask = async (url, options) => {
  try {
    const answer = await fetch(url, options);
    return [answer.status, await answer.text()];
  } catch (error) {
    return [0, error.name];
  }
};
(async () => fetch('/said', {method: 'POST', body: JSON.stringify(await (async () => { SCRIPT })())}))();
</script>"""
"""``ask`` returns the status and text of a response, or status 0 if the browser hides it from the page."""


class Site(ThreadingHTTPServer):
    """A one-page web site that proxies all other paths to ``upstream_port``, under its own host name.

    This simulates DNS rebinding, in which a loaded page points its own host name at a node.
    """

    daemon_threads = True

    def __init__(self, upstream_port: int | None) -> None:
        super().__init__(("127.0.0.1", 0), _Handler)
        self.upstream_port = upstream_port
        self.script = ""
        self.results: Queue[Any] = Queue()

    @property
    def port(self) -> int:
        return int(self.server_address[1])


class _Handler(BaseHTTPRequestHandler):
    server: Site

    def do_GET(self) -> None:
        if self.path == "/":
            self._respond(200, PAGE.replace("SCRIPT", self.server.script).encode(), "text/html")
        elif self.server.upstream_port is None:
            self._respond(404, b"", "text/plain")
        else:
            node = HTTPConnection("127.0.0.1", self.server.upstream_port, timeout=DEADLINE_S)
            node.request("GET", self.path, headers=dict(self.headers))
            response = node.getresponse()
            self._respond(response.status, response.read(), response.headers.get_content_type())
            node.close()

    def do_POST(self) -> None:
        self.server.results.put(json.loads(self.rfile.read(int(self.headers["Content-Length"]))))
        self._respond(200, b"", "text/plain")

    def _respond(self, status: int, body: bytes, content_type: str) -> None:
        self.send_response(status)
        self.send_header("Content-Type", content_type)
        self.send_header("Content-Length", str(len(body)))
        self.end_headers()
        self.wfile.write(body)

    def log_message(self, *_: object) -> None:
        pass


@contextmanager
def site(*, upstream_port: int | None = None) -> Iterator[Site]:
    with Site(upstream_port) as running:
        thread = Thread(target=running.serve_forever, kwargs={"poll_interval": 0.05}, daemon=True)
        thread.start()
        try:
            yield running
        finally:
            running.shutdown()
            thread.join()


def trust(home: Path, authority: Path) -> None:
    """Add a CA to the certificate store of a browser with this home directory."""
    store = home / ".pki" / "nssdb"
    store.mkdir(parents=True)
    for arguments in (
        ("-N", "--empty-password"),
        ("-A", "-n", "kvgossip", "-t", "C,,", "-i", str(authority)),
    ):
        subprocess.run(["certutil", "-d", f"sql:{store}", *arguments], check=True, timeout=DEADLINE_S)


def visit(home: Path, test_site: Site, script: str, *, name: str = "localhost") -> Any:
    """Open the page of ``test_site`` under the host ``name``, and return the result of ``script``.

    Other tests create and remove network interfaces. A visit that this disturbs is retried.
    """
    test_site.script = script
    for _ in range(VISITS_MAX):
        result = _visit(home, test_site, name)
        if NETWORK_CHANGED not in (home / "requests.json").read_text("utf-8", "replace"):
            return result
    raise AssertionError(f"the network of this machine changed during each of {VISITS_MAX} visits")


def _visit(home: Path, test_site: Site, name: str) -> Any:
    resolver_rules = f"--host-resolver-rules=MAP {name} 127.0.0.1, MAP * ~NOTFOUND, EXCLUDE 127.0.0.1"
    command = ["chromium", *FLAGS, resolver_rules, f"--user-data-dir={home}/profile"]
    command += [f"--log-net-log={home}/requests.json", f"http://{name}:{test_site.port}/"]
    with (home / "log").open("ab") as log:
        process = subprocess.Popen(
            command, stdout=log, stderr=log, env={**os.environ, "HOME": str(home)}, start_new_session=True
        )
        try:
            return test_site.results.get(timeout=DEADLINE_S)
        finally:
            os.killpg(process.pid, 15)
            process.wait(DEADLINE_S)
