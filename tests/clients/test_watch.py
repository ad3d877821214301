"""A service whose configuration follows the store, and watches through nginx and in a browser."""

import subprocess
from http.client import HTTPConnection
from pathlib import Path
from threading import Thread

import pytest

from kvgossip.lab.local_cluster import free_addresses
from tests.api.server import memory_node, serving
from tests.cli.processes import command
from tests.clients.browser import site, visit
from tests.clients.nginx import MAIN
from tests.faults.conftest import need
from tests.waiting import DEADLINE_S, until

pytestmark = [pytest.mark.slow, pytest.mark.programs]

SITE = "server {{ listen {address}; location / {{ return 200 '{text}'; }} }}\n"


def fetch(address: str) -> str | None:
    connection = HTTPConnection(address, timeout=DEADLINE_S)
    try:
        connection.request("GET", "/")
        return connection.getresponse().read().decode()
    except OSError:
        return None
    finally:
        connection.close()


def test_nginx_reloads_its_configuration_from_watched_keys(tmp_path: Path) -> None:
    """The nginx recipe: ``kvgossip watch nginx/ --files … --exec 'nginx -s reload'``."""
    need("nginx")
    directory, [first, second] = tmp_path / "kvgossip", free_addresses(2)
    main = MAIN.replace("master_process off; ", "").replace("site.conf", "kvgossip/*.conf")
    (tmp_path / "nginx.conf").write_text(main.format(folder=tmp_path))
    nginx = ["nginx", "-e", str(tmp_path / "errors"), "-c", str(tmp_path / "nginx.conf")]
    with serving(memory_node()) as server:
        server.put("/v1/kv/nginx/a.conf", SITE.format(address=first, text="one").encode())
        process = subprocess.Popen(nginx)
        try:
            until(lambda: (tmp_path / "pid").exists(), "nginx runs")
            reload = " ".join([*nginx, "-s", "reload"])
            url = f"http://127.0.0.1:{server.port}"
            with command("watch", "nginx/", "--files", directory, "--exec", reload, "--url", url):
                until(lambda: fetch(first) == "one", "nginx serves the first value")
                server.put("/v1/kv/nginx/a.conf", SITE.format(address=first, text="two").encode())
                server.put("/v1/kv/nginx/sub/b.conf", SITE.format(address=second, text="more").encode())
                until(lambda: (fetch(first), fetch(second)) == ("two", "more"), "it serves the new ones")
                server.call("DELETE", "/v1/kv/nginx/sub/b.conf")
                until(lambda: fetch(second) is None, "it does not serve what was deleted")
        finally:
            process.terminate()
            process.wait(DEADLINE_S)


def test_a_browser_watches_keys_with_event_source(tmp_path: Path) -> None:
    need("chromium")
    with site() as page:
        origin = f"http://localhost:{page.port}"
        with serving(memory_node(allow_origin=(origin,))) as server:
            server.put("/v1/kv/b/1", b"one")
            url = f"http://127.0.0.1:{server.port}/v1/kv"
            script = f"""
                const shown = [], source = new EventSource('{url}?watch&prefix=b/');
                const write = () => fetch('{url}/b/2', {{method: 'PUT', body: 'two'}});
                source.addEventListener('present', write);
                return await new Promise(done => source.addEventListener('put', event => {{
                    shown.push(JSON.parse(event.data).value, event.lastEventId !== '');
                    if (shown.length === 4) {{ source.close(); done(shown); }}
                }}));"""
            assert visit(tmp_path, page, script) == ["one", True, "two", True]


def test_a_browser_reconnects_after_a_restart(tmp_path: Path) -> None:
    need("chromium")
    with site() as page, serving(memory_node(allow_origin=(f"http://localhost:{page.port}",))) as server:
        server.put("/v1/kv/b/1", b"one")
        server.node._is_stopping = True

        def start_again() -> None:
            requests = server.node.measures.requests
            until(lambda: requests["/v1/kv", "GET", 200], "the browser has asked")
            server.node._is_stopping = False

        waiting = Thread(target=start_again)
        waiting.start()
        script = f"""
                const source = new EventSource('http://127.0.0.1:{server.port}/v1/kv?watch&prefix=b/');
                let errors = 0;
                source.onerror = () => errors++;
                return await new Promise(done => source.addEventListener('put', event => {{
                    source.close();
                    done([errors > 0, JSON.parse(event.data).value]);
                }}));"""
        assert visit(tmp_path, page, script) == [True, "one"]
        waiting.join()
