"""Tests the defaults of ``Settings``, and its one-line validation errors."""

import socket
from contextlib import closing
from dataclasses import fields
from pathlib import Path
from socket import gethostname

import pytest

from kvgossip.config import Profile, Tuning
from kvgossip.runtime.addresses.endpoint import Endpoint, EndpointError
from kvgossip.runtime.addresses.origin import WebOrigin
from kvgossip.runtime.settings import Settings, SettingsError
from kvgossip.runtime.transport.websocket import bind


@pytest.mark.parametrize(
    ("text", "host", "port"),
    [
        ("127.0.0.1:7701", "127.0.0.1", 7701),
        ("db.example:1", "db.example", 1),
        ("[::1]:65535", "::1", 65535),
        (":0", "", 0),
    ],
)
def test_endpoint_round_trips(text: str, host: str, port: int) -> None:
    endpoint = Endpoint.parse(text)
    assert endpoint == (host, port)
    assert str(endpoint) == text


@pytest.mark.parametrize(
    "text",
    [
        "",
        "host",
        "host:",
        "host:x",
        "host:65536",
        "::1:7701",
        "a b:1",
        "a/b:1",
        "h:-1",
        "h:²",
        "x" * 300 + ":1",
    ],
)
def test_malformed_endpoint_is_rejected(text: str) -> None:
    with pytest.raises(EndpointError) as caught:
        Endpoint.parse(text)
    assert "\n" not in str(caught.value)


def test_defaults_describe_a_standalone_node() -> None:
    settings = Settings()
    assert settings.node
    assert settings.peer_address() == "127.0.0.1:7701"
    assert settings.api_address() == "127.0.0.1:7700"
    assert settings.read_secrets() == ()


@pytest.mark.parametrize(
    ("text", "serialized"),
    [
        ("https://app.example", "https://app.example"),
        ("HTTPS://App.Example.:443", "https://app.example"),
        ("http://h:8080", "http://h:8080"),
        ("http://h:443", "http://h:443"),
        ("http://[0::1]:80", "http://[::1]"),
        ("moz-extension://0a1b-2c", "moz-extension://0a1b-2c"),
        ("app://h:9", "app://h:9"),
    ],
)
def test_origin_is_normalized_as_in_browsers(text: str, serialized: str) -> None:
    (origin,) = Settings(allow_origin=(text,)).allowed_origins
    assert str(origin) == serialized
    assert WebOrigin.parse(serialized) == origin


def test_a_wildcard_is_advertised_as_the_host_name() -> None:
    assert Settings(peer_listen="0.0.0.0:7701").peer_address() == f"{gethostname()}:7701"
    assert Settings(peer_listen="[::]:7701", advertise_peer="n1.example:9").peer_address() == "n1.example:9"


def test_a_port_chosen_by_the_system_is_advertised_once_bound() -> None:
    bound = Endpoint("127.0.0.1", 4711)
    assert Settings(peer_listen="127.0.0.1:0").peer_address(bound) == "127.0.0.1:4711"


def test_a_name_to_listen_on_is_advertised_as_the_address_that_was_bound() -> None:
    bound = Endpoint("10.0.0.3", 7701)
    assert Settings(peer_listen="nodes.example:7701").peer_address(bound) == "10.0.0.3:7701"
    named = Settings(peer_listen="nodes.example:7701", advertise_peer="n1.example:7701")
    assert named.peer_address(bound) == "n1.example:7701"
    assert Settings(peer_listen="0.0.0.0:7701").peer_address(Endpoint("0.0.0.0", 7701)) != "0.0.0.0:7701"


def test_name_with_several_addresses_binds_the_local_one(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    addresses = ["203.0.113.1", "127.0.0.1", "203.0.113.2"]

    def getaddrinfo(host: str, port: int, **options: object) -> list[tuple[object, ...]]:
        assert host == "nodes.example"
        return [(socket.AF_INET, socket.SOCK_STREAM, 6, "", (ip, port)) for ip in addresses]

    monkeypatch.setattr(socket, "getaddrinfo", getaddrinfo)
    with closing(bind(Endpoint("nodes.example", 0))) as listener:
        assert Endpoint.from_socket(listener).host == "127.0.0.1"
    addresses.remove("127.0.0.1")
    with pytest.raises(OSError, match="does not resolve"):
        bind(Endpoint("nodes.example", 0))


@pytest.mark.parametrize(
    ("changes", "message"),
    [
        ({"node": ""}, "node"),
        ({"cluster": "x" * 65}, "cluster"),
        ({"listen": "nowhere"}, "listen"),
        ({"listen": "127.0.0.1:7701"}, "need separate ports"),
        ({"advertise_peer": "0.0.0.0:7701"}, "advertise-peer"),
        ({"advertise_api": "host:0"}, "advertise-api"),
        ({"seeds": ("good:1", "bad:")}, "bad"),
        ({"zone": "x" * 33}, "zone"),
        ({"tag": ("rack",)}, "write key=value"),
        ({"tag": ("=a",)}, "a tag's key must be 1 to 32"),
        ({"tag": ("rack=" + "a" * 65,)}, "its value at most 64"),
        ({"tag": ("rack=a", "rack=b")}, "'rack' is given twice"),
        ({"tag": tuple(f"{index}=x" for index in range(17))}, "the limit is 16"),
        ({"seeds": ("s:1",) * 257}, "at most 256"),
        ({"allow_origin": ("https://good.example", "*")}, "every web page .* list each origin"),
        ({"allow_host": ("kv.example", "https://kv.example")}, "such as kv.example"),
        ({"allow_host": ("kv.example:7700",)}, "without scheme and port"),
        ({"allow_host": ("",)}, "is not a host name"),
        ({"allow_origin": ("null",)}, "allow that origin"),
        ({"allow_origin": ("app.example",)}, "write scheme://host or scheme://host:port"),
        ({"allow_origin": ("https://",)}, "not an origin"),
        ({"allow_origin": ("https://user@app.example",)}, "not an origin"),
        ({"allow_origin": ("https://*.example",)}, "not an origin"),
        ({"allow_origin": ("https://app.example:99999",)}, "not an origin"),
        ({"allow_origin": ("https://[::x]",)}, "not an origin"),
        ({"allow_origin": ("https://App.example:443/",)}, "write https://app.example$"),
        ({"allow_origin": ("http://h:1?a=b\n",)}, "write http://h:1$"),
    ],
)
def test_error_names_the_invalid_setting(changes: dict[str, object], message: str) -> None:
    with pytest.raises(SettingsError, match=message) as caught:
        Settings(**changes)  # type: ignore[arg-type]
    assert "\n" not in str(caught.value)


def test_secret_is_stripped_and_its_length_is_checked(tmp_path: Path) -> None:
    file = tmp_path / "secret"
    file.write_bytes(b"0123456789abcdef\n")
    assert Settings(secret_file=file).read_secrets() == (b"0123456789abcdef",)
    for content in (b"short\n", b"x" * 5000):
        file.write_bytes(content)
        with pytest.raises(SettingsError, match="secret-file"):
            Settings(secret_file=file).read_secrets()
    with pytest.raises(SettingsError, match="cannot be read"):
        Settings(secret_file=tmp_path / "missing").read_secrets()


@pytest.mark.parametrize(
    "tuning",
    [
        Tuning(phi_threshold=0.0),
        Tuning(fanout=0),
        Tuning(rumor_k=-1),
        Tuning(batch_bytes_max=1 << 20),
        Tuning(inline_bytes_max=1 << 19),
    ],
)
def test_invalid_tuning_is_rejected(tuning: Tuning) -> None:
    with pytest.raises(SettingsError, match="tuning"):
        Settings(tuning=tuning)


def test_tags_are_sorted_by_key() -> None:
    assert Settings(tag=("b=2", "a=1=1", "c=")).tags == (("a", "1=1"), ("b", "2"), ("c", ""))


def test_wan_profile_is_valid_and_has_longer_timeouts() -> None:
    lan, wan = Tuning.of(Profile.LAN), Tuning.of(Profile.WAN)
    assert lan == Tuning()
    changed = {field.name for field in fields(Tuning) if getattr(lan, field.name) != getattr(wan, field.name)}
    assert changed
    assert all(getattr(wan, name) > getattr(lan, name) for name in changed)
    assert Settings(tuning=wan).tuning == wan
