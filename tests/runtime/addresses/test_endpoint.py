"""Tests the default peer listen address and the parsing of seeds."""

from pathlib import Path

import pytest

from kvgossip.runtime.addresses.endpoint import ALL_INTERFACES, LOOPBACK_ONLY, Endpoint, EndpointError
from kvgossip.runtime.settings import Settings


@pytest.mark.parametrize(
    ("settings", "address"),
    [
        ({}, LOOPBACK_ONLY),
        ({"seeds": ("127.0.0.1:7711", "localhost", "::1", "LOCALHOST.:1", "n1.localhost")}, LOOPBACK_ONLY),
        ({"seeds": ("127.0.0.1", "n2")}, ALL_INTERFACES),
        ({"seeds": ("10.0.0.2",)}, ALL_INTERFACES),
        ({"seeds": ("fd78::2",)}, ALL_INTERFACES),
        ({"seeds": ("no-such-name.invalid",)}, ALL_INTERFACES),
        ({"seeds": ("n2",), "peer_listen": "127.0.0.1:7701"}, "127.0.0.1:7701"),
        ({"seeds": ("n2",), "peer_listen": ":7709"}, ":7709"),
        ({"data_dir": Path("data"), "secret_file": Path("data/secret")}, ALL_INTERFACES),
        ({"data_dir": Path("data"), "secret_file": Path("secret")}, LOOPBACK_ONLY),
        ({"secret_file": Path("secret")}, LOOPBACK_ONLY),
    ],
)
def test_default_peer_listen_is_reachable_from_the_seeds(settings: dict[str, object], address: str) -> None:
    assert Settings(**settings).peer_place == address  # type: ignore[arg-type]


@pytest.mark.parametrize(
    ("text", "expected"),
    [
        ("n1", "n1:7701"),
        (" n1.example ", "n1.example:7701"),
        ("n1:9", "n1:9"),
        ("10.0.0.1", "10.0.0.1:7701"),
        ("fd78::1", "[fd78::1]:7701"),
        ("fd78::10:af", "[fd78::10:af]:7701"),
        ("[fd78::10:2]", "[fd78::10:2]:7701"),
        ("[fd78::1]:9", "[fd78::1]:9"),
    ],
)
def test_a_seed_without_a_port_has_port_7701(text: str, expected: str) -> None:
    assert str(Endpoint.parse_seed(text)) == expected
    assert Settings(seeds=(text,)).seeds == (expected,)


@pytest.mark.parametrize(
    ("text", "message"),
    [
        ("", "not a reachable address|write host:port"),
        ("n1:", "write host:port"),
        ("n1 n2", "by commas"),
        ("http://n1", "without http://"),
        ("0.0.0.0", "not a reachable address"),
        ("::", "not a reachable address"),
        ("10.0.0.0/8", "is a subnet"),
        ("fd78::1:7701", r"ambiguous: write \[fd78::1\]:7701 or \[fd78::1:7701\]"),
    ],
)
def test_invalid_seed_is_rejected_with_advice(text: str, message: str) -> None:
    with pytest.raises(EndpointError, match=message):
        Endpoint.parse_seed(text)
