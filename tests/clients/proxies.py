"""Runs Traefik, HAProxy or nginx on loopback in front of one node, with their default handling of paths."""

import json
import subprocess
from collections.abc import Iterator
from contextlib import closing, contextmanager
from http.client import HTTPConnection
from pathlib import Path

from kvgossip.cli.local_cluster import free_addresses
from tests.clients.nginx import MAIN, ONLY_KEYS, SITE
from tests.faults.conftest import need
from tests.redis_suites.installation import traefik
from tests.waiting import DEADLINE_S, until

PROXIES = ("traefik", "traefik-no-encoded-slash", "haproxy", "nginx", "nginx-uri", "nginx-manual")


@contextmanager
def running_proxy(name: str, directory: Path, node: str) -> Iterator[str]:
    """Yield the URL of one of ``PROXIES``."""
    configure = {"traefik": _traefik, "haproxy": _haproxy, "nginx": _nginx}[name.partition("-")[0]]
    [address] = free_addresses(1)
    log = directory / "proxy.log"
    with log.open("w") as output:
        process = subprocess.Popen(configure(name, directory, address, node), stdout=output, stderr=output)

    def forwards() -> bool:
        assert process.poll() is None, log.read_text()
        with closing(HTTPConnection(address, timeout=DEADLINE_S)) as connection:
            try:
                connection.request("GET", "/readyz")
                return connection.getresponse().status == 200
            except OSError:
                return False

    try:
        until(forwards, f"{name} forwards requests")
        yield f"http://{address}"
    finally:
        process.kill()
        process.wait(DEADLINE_S)


def _traefik(name: str, directory: Path, address: str, node: str) -> list[str | Path]:
    routers = {"kv": {"rule": "PathPrefix(`/`)", "service": "kv"}}
    services = {"kv": {"loadBalancer": {"servers": [{"url": f"http://{node}"}]}}}
    (directory / "routes.yaml").write_text(json.dumps({"http": {"routers": routers, "services": services}}))
    strict = "--entrypoints.web.http.encodedcharacters.allowencodedslash=false"
    return [
        traefik(),
        "--global.checknewversion=false",
        "--global.sendanonymoususage=false",
        f"--entrypoints.web.address={address}",
        f"--providers.file.filename={directory}/routes.yaml",
        *([strict] if name == "traefik-no-encoded-slash" else []),
    ]


def _haproxy(name: str, directory: Path, address: str, node: str) -> list[str | Path]:
    need(name)
    config = directory / "haproxy.cfg"
    config.write_text(f"global\n maxconn 100\nlisten kv\n mode http\n bind {address}\n server n1 {node}\n")
    return ["haproxy", "-db", "-f", config]


def _nginx(name: str, directory: Path, address: str, node: str) -> list[str | Path]:
    need("nginx")
    if name == "nginx-manual":  # with its restriction of endpoints, but without TLS and passwords
        omitted = ("ssl_certificate", "auth_basic", "backup")
        site = "\n".join(line for line in SITE.splitlines() if not any(word in line for word in omitted))
        rule = ONLY_KEYS.replace("batch", "batch|history|revert")
        site = site.replace("n1.example:7700", node).replace("443 ssl;", f"{address};\n{rule}")
    else:
        upstream = f"http://{node}/" if name == "nginx-uri" else f"http://{node}"
        location = f"gzip off; proxy_http_version 1.1; proxy_pass {upstream};"
        site = f"server {{ listen {address}; location / {{ {location} }} }}"
    (directory / "site.conf").write_text(site)
    (directory / "nginx.conf").write_text(MAIN.format(folder=directory))
    return ["nginx", "-e", "stderr", "-c", directory / "nginx.conf"]
