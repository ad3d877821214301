"""A credentials file can ask for the node on the client's host, or else the nearest.

All stubs run on loopback. ``Site`` decides which of them count as other hosts, and how far away those are.
"""

import asyncio
import re
import ssl
import tomllib
from collections.abc import Iterator
from contextlib import ExitStack
from pathlib import Path

import pytest
import trustme

from kvgossip import AsyncClient, Client
from kvgossip.cli.main import main
from kvgossip.client.errors import UnreachableError
from kvgossip.client.http import distance, probation
from kvgossip.client.http.connection_errors import TimedOut
from kvgossip.client.http.failover import FAILOVER_TIMEOUT_S, NodeOrder, send_with_failover
from kvgossip.client.http.request import Request
from kvgossip.client.nodes.credentials_file import NEAREST, CredentialsFile
from kvgossip.client.nodes.node_url import parse_urls
from kvgossip.tools.mirror.cluster import Cluster
from tests.api.stub_server import StubServer, problem, respond_with, stub_server
from tests.client.failover_outcomes import NOT_READY
from tests.waiting import DEADLINE_S, until

is_own_address = distance.is_own_address
NOBODY = "https://127.0.0.1:9"


def serve(name: str):
    def respond(handler) -> None:
        body = b"ok\n" if handler.path == "/readyz" else name.encode()
        respond_with(200, body, Content_Type="text/plain", Kv_Dot="a.1")(handler)

    return respond


def url_of(server: StubServer) -> str:
    return server.url.replace("http:", "https:")


class Site:
    def __init__(self, stack: ExitStack, path: Path) -> None:
        self.authority, self.stack, self.path = trustme.CA(), stack, path
        self.far, self.near, self.local = map(self.start, ("far", "near", "local"))
        self.measured: list[int] = []

    def start(self, name: str, authority: trustme.CA | None = None) -> StubServer:
        context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
        (authority or self.authority).issue_cert("127.0.0.1").configure_cert(context)
        return self.stack.enter_context(stub_server(serve(name), context))

    def save(self, *listed: StubServer, local_url: str = NOBODY, order: str = NEAREST) -> Path:
        urls = ",".join(map(url_of, (self.far, self.near, *listed)))
        ca = self.authority.cert_pem.bytes().decode()
        self.path.write_bytes(CredentialsFile(self.path, "app", urls, "t0ken", ca, order, local_url).encode())
        return self.path


@pytest.fixture
def site(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Iterator[Site]:
    with ExitStack() as stack:
        site = Site(stack, tmp_path / "app.toml")
        time_connection = distance._time_connection

        def connect(address, measurement) -> None:
            site.measured.append(address[1])
            if address[1] == site.far.server_port:
                raise TimeoutError
            time_connection(address, measurement)

        others = (site.far.server_port, site.near.server_port)
        monkeypatch.setattr(distance, "is_own_address", lambda url: url.port not in others)
        monkeypatch.setattr(distance, "_time_connection", connect)
        monkeypatch.setattr(distance, "_measurements", {})
        monkeypatch.setattr(distance, "TIMEOUT_S", 2 * DEADLINE_S)
        yield site


def read_everywhere(path: Path, capfd: pytest.CaptureFixture[str]) -> set[str]:
    async def read_async() -> str:
        async with AsyncClient(credentials_file=path) as client:
            return await client.get("a")

    values = {asyncio.run(read_async())}
    distance._measurements.clear()
    with Client(credentials_file=path) as client:
        values.add(client.get("a"))
    distance._measurements.clear()
    assert main(["get", "a", "--credentials-file", str(path)]) == 0
    return {*values, capfd.readouterr().out.strip()}


@pytest.mark.slow
@pytest.mark.parametrize("is_listed", [True, False])
def test_a_local_node_is_used_without_contacting_another_host(site: Site, capfd, is_listed: bool) -> None:
    path = site.save(site.local) if is_listed else site.save(local_url=url_of(site.local))
    assert read_everywhere(path, capfd) == {"local"}
    assert not site.measured


@pytest.mark.parametrize("local_url", [NOBODY, ""])
def test_without_a_local_node_the_nearest_is_used(site: Site, capfd, local_url: str) -> None:
    assert read_everywhere(site.save(local_url=local_url), capfd) == {"near"}
    assert not site.far.requests


def test_another_clusters_local_node_gets_no_request(site: Site, capfd) -> None:
    foreign = site.start("foreign", trustme.CA())
    path = site.save(local_url=url_of(foreign))
    assert read_everywhere(path, capfd) == {"near"}
    site.near.respond = problem("not-ready")
    main(["rtt", "--credentials-file", str(path)])
    assert not foreign.requests


def test_a_file_without_the_setting_keeps_its_order(site: Site, capfd) -> None:
    assert read_everywhere(site.save(site.local, order=""), capfd) == {"far"}


def test_explicit_urls_keep_their_order(site: Site, capfd) -> None:
    path, urls = site.save(site.local), f"{url_of(site.far)},{url_of(site.local)}"
    with Client(urls, credentials_file=path) as client:
        assert client.get("a") == "far"
    main(["get", "a", "--credentials-file", str(path), "--url", urls])
    assert capfd.readouterr().out.strip() == "far"


def test_a_client_returns_to_a_local_node_that_was_starting(site: Site, monkeypatch) -> None:
    monkeypatch.setattr(probation, "PROBATION_S_MIN", 0)
    monkeypatch.setattr(probation, "PROBE_INTERVAL_S", 0.01)
    site.local.respond = problem("not-ready")
    with Client(credentials_file=site.save(local_url=url_of(site.local))) as client:
        assert client.get("a") == "near"
        site.local.respond = serve("local")
        until(lambda: client.get("a") == "local", "the client has returned")


def test_a_command_for_one_node_uses_the_local_or_nearest_one_and_no_other(site: Site) -> None:
    site.local.respond = site.near.respond = problem("not-ready")
    main(["rtt", "--credentials-file", str(site.save(local_url=url_of(site.local)))])
    assert site.local.requests
    assert not site.near.requests
    main(["rtt", "--credentials-file", str(site.save())])
    assert site.near.requests
    assert not site.far.requests


def test_no_other_node_leaves_in_place_of_one_that_is_down(site: Site) -> None:
    file = CredentialsFile.read(site.save())._replace(url=f"{NOBODY},{url_of(site.local)}")
    site.path.write_bytes(file.encode())
    site.local.respond = problem("not-ready")
    main(["leave", "--credentials-file", str(site.path)])
    assert not site.local.requests


def test_a_mirror_takes_no_guess_for_a_node_of_its_cluster(site: Site) -> None:
    cluster = Cluster("--from", None, DEADLINE_S, credentials_file=site.save())
    assert "127.0.0.1:9" not in cluster.addresses()
    urls = [node.node_order.first.redacted for node in cluster.nodes().reachable()]
    assert urls == [url_of(site.near), url_of(site.far)]


def test_the_previous_release_finds_no_key_that_it_would_refuse(site: Site) -> None:
    path = site.save()
    assert set(tomllib.loads(path.read_text())) == {"account", "url", "ca", "token"}
    file = CredentialsFile.read(path)
    assert (file.order, file.local_url) == (NEAREST, NOBODY)
    path.write_text(re.sub("#: order.*", "", path.read_text()))
    assert not CredentialsFile.read(path).order


@pytest.mark.parametrize(
    ("host", "is_own"), [("127.0.0.1", True), ("localhost", True), ("n1.invalid", False)]
)
def test_own_addresses_are_known_without_dns(host: str, is_own: bool) -> None:
    assert is_own_address(parse_urls(f"{host}:7700")[0]) == is_own


@pytest.mark.parametrize("cut_off_index", [1, 2])
def test_a_cut_off_url_gets_one_short_wait_if_another_node_responds(cut_off_index: int) -> None:
    attempts = send_with_failover(NodeOrder(parse_urls("a:1,b:1,c:1")), Request("GET", "/v1/kv/a"), 30)
    outcomes = [TimedOut() if index == cut_off_index else NOT_READY for index in range(3)]
    next(attempts)
    assert [attempts.send(outcome).connect_timeout_s for outcome in outcomes[:2]] == [FAILOVER_TIMEOUT_S] * 2
    with pytest.raises(StopIteration):
        attempts.send(outcomes[2])


def test_only_one_cut_off_url_gets_the_full_timeout() -> None:
    attempts = send_with_failover(NodeOrder(parse_urls("a:1,b:1,c:1")), Request("GET", "/v1/kv/a"), 30)
    timeouts_s = [next(attempts).connect_timeout_s]
    timeouts_s += [attempts.send(TimedOut()).connect_timeout_s for _ in range(2)]
    assert timeouts_s == [FAILOVER_TIMEOUT_S, FAILOVER_TIMEOUT_S, 30]
    with pytest.raises(ConnectionError):
        attempts.send(TimedOut())


def test_an_error_does_not_blame_a_local_node_that_the_file_only_guesses(tmp_path: Path) -> None:
    path, listed = tmp_path / "app.toml", "https://127.0.0.1:2"
    path.write_bytes(CredentialsFile(path, "app", listed, "t0ken", "", NEAREST, NOBODY).encode())
    with Client(credentials_file=path) as client, pytest.raises(UnreachableError, match=listed) as raised:
        client.get("a")
    assert NOBODY not in str(raised.value)
