"""Traefik's Redis provider, which rereads its routes only when a keyspace notification arrives."""

import pytest

from kvgossip.lab.local_cluster import free_addresses
from tests.redis_suites.conftest import MakeServers
from tests.redis_suites.installation import traefik
from tests.redis_suites.sites import Visitor, serving
from tests.redis_suites.traefik import SERVICE_URL, backend, route
from tests.waiting import until

pytestmark = [pytest.mark.slow, pytest.mark.programs]


def test_traefik_reads_routes_at_one_node_and_follows_changes_made_at_another(
    make_servers: MakeServers,
) -> None:
    executable = traefik()
    watched, written = make_servers(2)
    (proxy,) = free_addresses(1)
    command = [
        executable,
        f"--entrypoints.web.address={proxy}",
        f"--providers.redis.endpoints={watched.address}",
        "--providers.providersthrottleduration=100ms",
        "--global.checknewversion=false",
        "--global.sendanonymoususage=false",
        "--log.level=INFO",
    ]

    def write(settings: dict[str, str]) -> None:
        assert written.call("MSET", *(word for pair in settings.items() for word in pair)) == ["OK"]

    def wait_for(path: str, status: int, body: str) -> None:
        claim = f"{path} responds with {status} {body!r}"
        until(lambda: Visitor().request(proxy, path) == (status, body), claim)

    with backend("blue") as blue, backend("green") as green:
        settings = {SERVICE_URL: blue, **route("cart")}
        write(settings)
        until(lambda: watched.call("EXISTS", *settings) == ["3"], "the route has replicated")
        with serving(proxy, command):
            wait_for("/cart", 200, "blue")
            write({SERVICE_URL: green})
            wait_for("/cart", 200, "green")
            write(route("search"))
            wait_for("/search", 200, "green")
            assert written.call("DEL", *route("cart")) == ["2"]
            wait_for("/cart", 404, "404 page not found\n")
