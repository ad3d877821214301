"""The tools in the table of ``docs/guides/redis.md``. ``test_tools.py`` covers more modes of redis-cli."""

import csv
import json
import re
import subprocess
from pathlib import Path
from urllib.parse import quote

import pytest

from kvgossip.lab.local_cluster import free_addresses
from tests.faults.conftest import need
from tests.redis_suites.installation import NODE_PROGRAMS, node_modules, python_programs
from tests.redis_suites.runs import isolated_variables
from tests.redis_suites.servers import Server
from tests.redis_suites.sites import Visitor, serving
from tests.waiting import DEADLINE_S, until

pytestmark = [pytest.mark.nightly, pytest.mark.programs]

HAPROXY_CONFIGURATION = r"""
defaults
    timeout connect 60s
    timeout client 60s
    timeout server 60s
listen ping
    bind {proxy}
    option redis-check
    server node {node} check
backend role
    option tcp-check
    tcp-check send info\ replication\r\n
    tcp-check expect string role:master
    server node {node} check
listen statistics
    bind {statistics}
    mode http
    stats uri /
"""


@pytest.fixture
def node_flags() -> list[str]:
    return []


@pytest.fixture
def filled(server: Server) -> Server:
    server.call("SET", "greeting", "hello", "EX", "3600")
    server.call("HSET", "user", "name", "ann")
    return server


def test_redis_exporter_reports_keys_and_memory(filled: Server) -> None:
    need("prometheus-redis-exporter")
    (site,) = free_addresses(1)
    with serving(site, ["prometheus-redis-exporter", "-redis.addr", filled.url, "-web.listen-address", site]):
        lines = Visitor().get(site, "/metrics").splitlines()
    metrics = dict(line.rsplit(" ", 1) for line in lines if line.startswith("redis_"))
    assert metrics["redis_up"] == "1"
    assert metrics['redis_db_keys{db="db0"}'] == "2"
    assert metrics['redis_db_keys_expiring{db="db0"}'] == "1"
    assert float(metrics["redis_memory_used_bytes"]) > 0


def test_redis_cli_shows_the_role_and_statistics(filled: Server) -> None:
    assert filled.call("ROLE")[0] == "master"
    command = ["stdbuf", "--output=L", "redis-cli", "-u", filled.url, "--stat"]
    with subprocess.Popen(command, stdout=subprocess.PIPE, text=True) as process:
        _title, _header, row = (process.stdout.readline() for _ in range(3))
        process.kill()
    assert re.fullmatch(r"2 +[\d.]+[KM] +\d+ +0 +\d+ \(\+0\) +\d+\s*", row)


def test_iredis_inspects_a_hash(filled: Server, tmp_path: Path) -> None:
    command = [python_programs().program("iredis"), "--url", filled.url]
    variables = isolated_variables({"HOME": str(tmp_path)})
    output = subprocess.check_output(command, input="PEEK user", env=variables, text=True, timeout=DEADLINE_S)
    assert "hlen: 1" in output
    assert "ann" in output


def test_redis_commander_lists_and_shows_keys(filled: Server, tmp_path: Path) -> None:
    (site,) = free_addresses(1)
    command = [
        *(node_modules(NODE_PROGRAMS) / ".bin/redis-commander", "--noload", "--nosave"),
        *("--redis-host", filled.host, "--redis-port", filled.port),
        *("--address", "127.0.0.1", "--port", site.rpartition(":")[2]),
    ]
    connection = quote(f"R:{filled.address}:0")
    with serving(site, command, HOME=str(tmp_path)):
        tree = json.loads(Visitor().get(site, f"/apiv2/keystree/{connection}"))
        user = json.loads(Visitor().get(site, f"/apiv2/key/{connection}/user"))
    assert [key["rel"] for key in tree["data"]] == ["string", "hash"]
    assert user["data"] == {"name": "ann"}


def test_haproxy_finds_the_node_healthy_by_ping_and_by_role(filled: Server, tmp_path: Path) -> None:
    need("haproxy")
    proxy, statistics = free_addresses(2)
    path = tmp_path / "haproxy.cfg"
    path.write_text(HAPROXY_CONFIGURATION.format(proxy=proxy, statistics=statistics, node=filled.address))

    def check_results() -> list[str]:
        rows = csv.DictReader(Visitor().get(statistics, "/;csv").splitlines())
        return [row["check_status"] for row in rows if row["svname"] == "node"]

    with serving(statistics, ["haproxy", "-f", path]):
        until(lambda: check_results() == ["L7OK"] * 2, "both health checks pass")
        assert Server(proxy).call("GET", "greeting") == ["hello"]
