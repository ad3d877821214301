"""Every form of address that ``kvgossip members`` prints means the same to every parser."""

import pytest

from kvgossip.address import decode_zone, is_host_and_port
from kvgossip.cli.local_node import find_local_node
from kvgossip.client.errors import SettingError
from kvgossip.client.nodes.node_url import parse_urls
from kvgossip.runtime.addresses.endpoint import Endpoint
from kvgossip.runtime.settings import Settings
from kvgossip.tools.data.redis_import.url import parse_redis_url

HOSTS = [
    "n1.example",
    "10.0.0.1",
    "fd00:c8::1",
    "::1",
    "::ffff:10.0.0.1",
    "fe80::1%eth0",
    "fe80::1%enP2s0.10",
]


@pytest.mark.parametrize("host", HOSTS)
def test_printed_address_is_accepted_everywhere(host: str) -> None:
    endpoint = Endpoint(host, 7700)
    text = str(endpoint)
    for urls in (text, f"http://{text}", f"{text},{text}", f"https://a:b,c@{text}/kv, {text},http://{text}"):
        assert {(url.host, url.port) for url in parse_urls(urls)} == {endpoint}
    assert len(parse_urls(f"{text},n2:1,{text}")) == 3
    assert Endpoint.parse(text) == Endpoint.parse_seed(text) == endpoint
    assert parse_redis_url(f"redis://{text}", {}).host == host
    assert find_local_node({"listen": text}, has_ca_file=False).url == f"http://{text}"
    for name in ("listen", "peer_listen", "redis_listen", "advertise_peer", "advertise_api"):
        Settings(**{name: text})  # type: ignore[arg-type]
    Settings(seeds=(text,), advertise_redis=(text,), allow_origin=(f"http://{text}",))
    Settings(allow_host=(text.removesuffix(":7700"),))


def test_zone_may_be_percent_encoded_in_a_url() -> None:
    assert parse_urls("http://[fe80::1%25eth0]:1")[0].host == "fe80::1%eth0"
    assert parse_redis_url("redis://[fe80::1%25eth0]", {}).host == "fe80::1%eth0"
    assert decode_zone("fe80::1%25") == "fe80::1%25"


def test_interface_that_begins_with_25_is_not_decoded(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("socket.if_indextoname", lambda index: "veth")
    assert decode_zone("fe80::1%251") == "fe80::1%251"


@pytest.mark.parametrize("text", ["fd00::1:7700", "[fd00::1]", "[n1]:7700", "[fd00::1:7700", "[::1%]:1"])
def test_malformed_address_is_rejected(text: str) -> None:
    assert not is_host_and_port(text)
    with pytest.raises(SettingError):
        parse_urls(text)
