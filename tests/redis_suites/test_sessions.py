"""Sessions of Flask-Session, and of Express with connect-redis, on both of the usual Node.js clients."""

from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

import pytest

from kvgossip.lab.local_cluster import free_addresses
from tests.redis_suites.conftest import MakeServers
from tests.redis_suites.installation import node_modules, python_environment
from tests.redis_suites.servers import Server
from tests.redis_suites.sites import Visitor, serving
from tests.waiting import until

pytestmark = [pytest.mark.slow, pytest.mark.programs]

APPLICATIONS = Path(__file__).parent / "applications"
NODE_CLIENTS = ("node-redis", "ioredis")
LIFETIME_S = 3600


@contextmanager
def site_with(library: str, server: Server) -> Iterator[str]:
    """Run a site that stores its sessions at ``server``, and yield its address."""
    (address,) = free_addresses(1)
    port = address.rpartition(":")[2]
    if library == "flask":
        command = [python_environment().python, APPLICATIONS / "flask_site.py", port, server.url]
        variables = {}
    else:
        command = ["node", APPLICATIONS / "express_site.cjs", port, server.url, library]
        variables = {"NODE_PATH": str(node_modules())}
    with serving(address, command, **variables):
        yield address


@pytest.mark.parametrize("library", ["flask", *NODE_CLIENTS])
def test_a_session_is_kept_renewed_and_ended(library: str, server: Server) -> None:
    visitor = Visitor()
    with site_with(library, server) as site:
        assert [visitor.get(site, "/visit") for _ in range(3)] == ["1", "2", "3"]
        (key,) = server.call("KEYS", "session:*")
        assert LIFETIME_S / 2 < int(*server.call("TTL", key)) <= LIFETIME_S

        assert server.call("EXPIRE", key, str(LIFETIME_S // 4)) == ["1"]
        assert visitor.get(site, "/visits") == "3"
        assert int(*server.call("TTL", key)) > LIFETIME_S / 2, "reading a session renews it"

        visitor.get(site, "/logout")
        assert server.call("EXISTS", key) == ["0"]
        assert visitor.get(site, "/visit") == "1"

        (key,) = server.call("KEYS", "session:*")
        assert server.call("PEXPIRE", key, "50") == ["1"]
        until(lambda: server.call("EXISTS", key) == ["0"], "the session has expired")
        assert visitor.get(site, "/visit") == "1"


@pytest.mark.parametrize("library", NODE_CLIENTS)
def test_an_express_session_made_through_one_node_is_used_through_another(
    library: str, make_servers: MakeServers
) -> None:
    one, other = make_servers(2)
    visitor = Visitor()

    def wait_for(site: str, visits: str) -> None:
        until(lambda: visitor.get(site, "/visits") == visits, f"{site} shows {visits} visits")

    with site_with(library, one) as first, site_with(library, other) as second:
        assert visitor.get(first, "/visit") == "1"
        wait_for(second, "1")
        assert visitor.get(second, "/visit") == "2"
        wait_for(first, "2")

        assert Visitor().get(first, "/visit") == "1"
        until(lambda: Visitor().get(second, "/all") == "[1,2]", "the store lists both sessions")

        visitor.get(first, "/logout")
        wait_for(second, "0")
