"""The recipe for web sessions, which needs nginx."""

import subprocess
from pathlib import Path

import pytest
import requests

from kvgossip.lab.local_cluster import free_addresses
from tests.clients.workers import example, workers
from tests.docs.markdown import blocks, read, section
from tests.faults.conftest import MakeCluster, need
from tests.waiting import DEADLINE_S, until

pytestmark = [pytest.mark.slow, pytest.mark.programs]

PAGE = read("docs/guides/recipes.md")
CLICKS = 100


def test_a_session_behind_a_load_balancer_counts_every_click(
    make_cluster: MakeCluster, tmp_path: Path
) -> None:
    need("nginx")
    cluster = make_cluster(2)
    cluster.start()
    (tmp_path / "app.py").write_text(example("Flask"))
    (address,) = free_addresses(1)
    (site,) = blocks(section(PAGE, "Web sessions behind a load balancer"), "nginx")
    site = site.replace("listen 80", f"listen {address}")
    with workers(tmp_path, cluster, lambda port: ["-m", "flask", "run", "--port", port], path="/") as urls:
        for name, url in zip(("a", "b"), urls, strict=True):
            site = site.replace(f"{name}.example:8000", url.removeprefix("http://"))
        main = "daemon off; master_process off; pid nginx.pid; error_log error.log; events {}"
        (tmp_path / "nginx.conf").write_text(f"{main} http {{ access_log off;\n{site}}}")
        nginx = subprocess.Popen(["nginx", "-p", tmp_path, "-c", "nginx.conf", "-e", "error.log"])
        try:
            with requests.Session() as browser:
                until(lambda: _is_responding(f"http://{address}/"), "nginx answers")
                pages = [browser.get(f"http://{address}/", timeout=DEADLINE_S).text for _ in range(CLICKS)]
            assert pages == [f"old {number}" for number in range(1, CLICKS + 1)]
        finally:
            nginx.terminate()
            nginx.wait(DEADLINE_S)


def _is_responding(url: str) -> bool:
    try:
        return requests.get(url, timeout=DEADLINE_S).ok
    except requests.ConnectionError:
        return False
