"""Behind real proxies, both clients and the command line reach exactly the key given, or fail."""

import asyncio
from collections.abc import Iterator
from urllib.parse import quote
from uuid import uuid4

import pytest

from kvgossip import AsyncClient, Client
from kvgossip.cli.main import main
from kvgossip.cli.remote.client import Client as CliClient
from kvgossip.cli.remote.client import key_target
from kvgossip.client.errors import RequestError
from tests.api.server import memory_node, serving
from tests.clients.proxies import PROXIES, running_proxy
from tests.clients.senders import Target, send_with_curl
from tests.releases.nodes import MixedCluster
from tests.releases.release import RELEASES
from tests.waiting import DEADLINE_S

pytestmark = pytest.mark.clients

ORDINARY = ["b", "a/b", "a/b/", ".a/.../b.", "a%2Fb", "%2E%2E/b", "a/..;/b", "a\\..\\b", "a?b#c +é😀"]
FRAGILE = ["/a/b", "/", "a//b", "a/b//", "./b", "a/../b", "a/b/.", "a/..", "../mv/b", "/é %2F;\\?#//."]
DOTS = [".", ".."]
ABOVE_ROOT = ["../../../../b"]
KEYS = ORDINARY + FRAGILE + DOTS + ABOVE_ROOT
UNREACHABLE = {
    "traefik": DOTS,
    "traefik-no-encoded-slash": FRAGILE + DOTS + ABOVE_ROOT,
    "haproxy": [],
    "nginx": ABOVE_ROOT,
    "nginx-uri": FRAGILE + DOTS + ABOVE_ROOT,
    "nginx-manual": ABOVE_ROOT,
}


@pytest.fixture(scope="module", params=["current", "0.12.0"])
def version(request: pytest.FixtureRequest) -> str:
    return str(request.param)


@pytest.fixture(scope="module")
def node(version: str, tmp_path_factory: pytest.TempPathFactory) -> Iterator[str]:
    if version == "current":
        with serving(memory_node()) as server:
            yield f"127.0.0.1:{server.port}"
        return
    directory = tmp_path_factory.mktemp("release")
    (directory / "secret").write_text(uuid4().hex)
    [release] = [release for release in RELEASES if release.name == version]
    with MixedCluster("proxied", directory, directory / "secret") as cluster:
        process = cluster.add("n1", release.build(directory))
        process.wait_ready(DEADLINE_S)
        yield process.api


@pytest.mark.parametrize("proxy", PROXIES)
def test_a_request_reaches_its_own_key_or_fails(node, version, proxy, tmp_path):
    with running_proxy(proxy, tmp_path, node) as url, Client(url) as kv, Client(f"http://{node}") as direct:
        direct.history.enable("", keep="1h")
        for key in KEYS:
            if key not in UNREACHABLE[proxy]:
                check_reaches(url, kv, direct, key)
                continue
            direct.set(key, value := uuid4().hex)
            unescaped = send_with_curl(Target(url), "GET", f"/v1/kv/{quote(key, safe='/:@')}", {}, None)
            assert unescaped.body != value.encode(), f"the client of 0.12.0 reaches {key}"
            # 0.12.0 cannot detect a rewritten path. It serves another key, or a listing for the key ".".
            if (version, proxy) != ("0.12.0", "nginx-uri"):
                check_writes_fail(url, kv, direct, key)
                if (version, key) != ("0.12.0", "."):
                    check_reads_fail(kv, key)


def test_no_key_gets_past_the_restriction_of_endpoints(node, tmp_path):
    with running_proxy("nginx-manual", tmp_path, node) as url, Client(url) as kv:
        assert kv.get("../status") is kv.get("../../metrics") is None
        for path in ("/v1/status", "/metrics", "/v1/accounts/..%2Fkv/a"):
            assert send_with_curl(Target(url), "GET", path, {}, None).status == 403


def check_reaches(url: str, kv: Client, direct: Client, key: str) -> None:
    first, second, third = (uuid4().hex for _ in range(3))
    kv.set(key, first)
    assert kv.get(key) == direct.get(key) == first, key
    asyncio.run(set_async(url, key, second))
    assert direct.get(key) == second, key
    assert main(["set", "--url", url, key, third]) == 0
    assert direct.get_entry(key).body == third.encode(), key
    assert third.encode() in CliClient(url).request("GET", key_target("kv", key, watch="", wait="0")).body, (
        key
    )
    kv.history.revert(key, kv.history.versions(key)[2])
    assert direct.get(key) == first, key
    kv.delete(key)
    assert kv.counter(key).add(2) == direct.counter(key).get() == 2, key
    kv.mv.set(key, first, context=kv.mv.get(key).context)
    assert list(direct.mv.get(key).values) == [first], key
    kv.sets[key].add(first)
    assert first in set(kv.sets[key]) & set(direct.sets[key]), key
    kv.maps[key]["field"] = first
    assert dict(kv.maps[key]) == dict(direct.maps[key]) == {"field": first}, key


def check_reads_fail(kv: Client, key: str) -> None:
    for read in (kv.get, kv.mv.get, kv.history.versions, lambda name: len(kv.sets[name])):
        with pytest.raises(RequestError):
            read(key)


def check_writes_fail(url: str, kv: Client, direct: Client, key: str) -> None:
    before = dict(direct.items())
    for call in (
        lambda: kv.set(key, "wrong"),
        lambda: asyncio.run(set_async(url, key, "wrong")),
        lambda: kv.delete(key),
        lambda: kv.counter(key).add(),
        lambda: kv.mv.set(key, "wrong"),
        lambda: kv.sets[key].clear(),
        lambda: kv.maps[key].set("field", "wrong"),
        lambda: kv.history.revert(key, 1),
        lambda: kv.history.purge(key),
    ):
        with pytest.raises(RequestError):
            call()
    assert main(["set", "--url", url, key, "wrong"]) != 0
    assert dict(direct.items()) == before, key


async def set_async(url: str, key: str, value: str) -> None:
    async with AsyncClient(url) as kv:
        await kv.set(key, value)
