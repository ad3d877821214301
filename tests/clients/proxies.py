"""Runs Traefik, HAProxy, nginx or Apache on loopback in front of a node."""

import json
import subprocess
from collections.abc import Iterator
from contextlib import closing, contextmanager
from http.client import HTTPConnection
from pathlib import Path

from kvgossip.lab.local_cluster import free_addresses
from tests.clients.nginx import MAIN, ONLY_KEYS, SITE
from tests.faults.conftest import need
from tests.redis_suites.installation import traefik
from tests.waiting import DEADLINE_S, until

DENIED, ROUTED = "/v1/kv//secret/", "/v1/kv//app/"
"""With a second node, a proxy denies the first of these paths, and routes the second to that node."""
_NO_ENCODED_SLASH, _NO_SANITIZING = "encodedcharacters.allowencodedslash=false", "sanitizepath=false"
_TRAEFIK_OPTIONS = {
    "traefik": [],
    "traefik-no-encoded-slash": [_NO_ENCODED_SLASH],
    "traefik-verbatim": [_NO_ENCODED_SLASH, _NO_SANITIZING],
}


@contextmanager
def running_proxy(name: str, directory: Path, node: str, *, other: str = "") -> Iterator[str]:
    """Yield the proxy's URL. ``name`` is the program, with a suffix unless it has its default settings."""
    programs = {"traefik": _traefik, "haproxy": _haproxy, "nginx": _nginx, "apache": _apache}
    configure = programs[name.partition("-")[0]]
    [address] = free_addresses(1)
    log = directory / "proxy.log"
    with log.open("w") as output:
        process = subprocess.Popen(
            configure(name, directory, address, node, other), stdout=output, stderr=output
        )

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


def _traefik(name: str, directory: Path, address: str, node: str, other: str) -> list[str | Path]:
    routers = {"kv": {"rule": "PathPrefix(`/`)", "service": "kv"}}
    services = {"kv": {"loadBalancer": {"servers": [{"url": f"http://{node}"}]}}}
    if other:
        routers["denied"] = {"rule": f"PathPrefix(`{DENIED}`)", "service": "kv", "middlewares": ["office"]}
        routers["routed"] = {"rule": f"PathPrefix(`{ROUTED}`)", "service": "other"}
        services["other"] = {"loadBalancer": {"servers": [{"url": f"http://{other}"}]}}
    middlewares = {"office": {"ipAllowList": {"sourceRange": ["127.9.9.9/32"]}}}
    routes = {"http": {"routers": routers, "services": services, "middlewares": middlewares}}
    (directory / "routes.yaml").write_text(json.dumps(routes))
    return [
        traefik(),
        "--global.checknewversion=false",
        "--global.sendanonymoususage=false",
        f"--entrypoints.web.address={address}",
        f"--providers.file.filename={directory}/routes.yaml",
        *(f"--entrypoints.web.http.{option}" for option in _TRAEFIK_OPTIONS[name]),
    ]


def _haproxy(name: str, directory: Path, address: str, node: str, other: str) -> list[str | Path]:
    need(name)
    config = directory / "haproxy.cfg"
    lines = ["global", "maxconn 100", "listen kv", "mode http", f"bind {address}", f"server n1 {node}"]
    if other:
        lines += [f"http-request deny if {{ path_beg {DENIED} }}"]
        lines += [f"use_backend other if {{ path_beg {ROUTED} }}"]
        lines += ["backend other", "mode http", f"server n2 {other}"]
    config.write_text("\n".join(lines) + "\n")
    return ["haproxy", "-db", "-f", config]


def _nginx(name: str, directory: Path, address: str, node: str, other: str) -> list[str | Path]:
    need("nginx")
    if name == "nginx-manual":  # with its restriction of endpoints, but without TLS and passwords
        omitted = ("ssl_certificate", "auth_basic", "backup")
        site = "\n".join(line for line in SITE.splitlines() if not any(word in line for word in omitted))
        rule = ONLY_KEYS.replace("batch", "batch|history|revert")
        site = site.replace("n1.example:7700", node).replace("443 ssl;", f"{address};\n{rule}")
    else:
        upstream = f"http://{node}/" if name.startswith("nginx-uri") else f"http://{node}"
        location = f"gzip off; proxy_http_version 1.1; proxy_pass {upstream};"
        rules = "merge_slashes off;" if other or name == "nginx-uri-no-merging" else ""
        if name.startswith("nginx-redirect"):
            rules += f' if ($request_uri ~ "^[^?]*//") {{ return {name[-3:]} $uri$is_args$args; }}'
        if other:
            rules += f" location {DENIED} {{ deny all; }}"
            rules += f" location {ROUTED} {{ {location.replace(node, other)} }}"
        if name == "nginx-shared":  # another application has all paths but the node's
            rules += f" location ~ ^/(?!v1/|readyz) {{ access_log {directory}/other.log; return 202; }}"
        site = f"server {{ listen {address}; {rules} location / {{ {location} }} }}"
    (directory / "site.conf").write_text(site)
    (directory / "nginx.conf").write_text(MAIN.format(folder=directory))
    return ["nginx", "-e", "stderr", "-c", directory / "nginx.conf"]


def _apache(name: str, directory: Path, address: str, node: str, other: str) -> list[str | Path]:
    need("apache2")
    modules = ("mpm_event", "authz_core", "proxy", "proxy_http")
    lines = [f"LoadModule {module}_module /usr/lib/apache2/modules/mod_{module}.so" for module in modules]
    lines += [f"Listen {address}", "ServerName localhost", "PidFile pid", "ErrorLog proxy.log"]
    lines += ["User nobody", "Group nogroup"]
    if name == "apache-encoded-slash":
        lines += ["AllowEncodedSlashes NoDecode"]
    if other:
        lines += ["MergeSlashes Off", f"<LocationMatch ^{DENIED}>", "Require all denied", "</LocationMatch>"]
        lines += [f"ProxyPass {ROUTED} http://{other}{ROUTED} nocanon"]
    lines += [f"ProxyPass / http://{node}/ {'' if name == 'apache' else 'nocanon'}"]
    (directory / "apache.conf").write_text("\n".join(lines) + "\n")
    return ["apache2", "-X", "-d", directory, "-f", directory / "apache.conf"]
