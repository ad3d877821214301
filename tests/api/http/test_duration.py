"""Parsing of durations, and their use in query parameters."""

import pytest

from kvgossip.api.routes.openapi import PARAMETERS
from kvgossip.duration import parse_duration_ms, parse_parameter_ms
from tests.api.server import RunningServer, memory_node, serving


@pytest.mark.parametrize(
    ("text", "expected_ms"),
    [
        ("90", 90_000),
        ("0.5", 500),
        ("0.0001", 1),
        ("500ms", 500),
        ("90s", 90_000),
        ("1m30s", 90_000),
        ("1h30m", 5_400_000),
        ("1.5h", 5_400_000),
        ("7d", 604_800_000),
        ("0", 0),
        ("1w", 604_800_000),
        ("10min", 600_000),
        ("1 hour and 30 minutes", 5_400_000),
    ],
)
def test_valid_duration_is_parsed(text: str, expected_ms: int) -> None:
    assert parse_duration_ms(text) == expected_ms


@pytest.mark.parametrize(
    "text", ["", "h", "1h30", "-1", "+1", "1 h 30", "1y", "1M", "1 month", "1.", ".5", "1e3", "٣s", "1H"]
)
def test_invalid_duration_returns_none(text: str) -> None:
    assert parse_duration_ms(text) is None


def test_parameters_take_units(server: RunningServer) -> None:
    headers = server.put("/v1/kv/duration?ttl=1h30m&copies=1&max-wait=1m", b"x").headers
    assert headers["kv-copies"] == "1/1"
    headers = server.get("/v1/kv/duration").headers
    ttl_ms = int(headers["kv-expires"]) - int(headers["kv-stamp"].partition(".")[0])
    assert abs(ttl_ms - 5_400_000) < 1_000


@pytest.mark.parametrize(
    ("text", "expected_ms"),
    [
        ("2.592e+06", 2_592_000_000),  # Go
        ("2.592e 06", 2_592_000_000),  # the same in a URL that was not escaped
        ("2.592E6", 2_592_000_000),  # Java
        ("1.0E-4", 1),
        ("1e-05", 1),  # Python
        ("5e-324", 1),
        ("0.0000012345678901234567", 1),  # JavaScript
        ("0e0", 0),
        ("1h", 3_600_000),
        ("1e1000", None),
        ("1e+-1", None),
        ("-1e3", None),
    ],
)
def test_a_parameter_may_be_a_printed_float(text: str, expected_ms: int | None) -> None:
    assert parse_parameter_ms(text) == expected_ms


NUMBER_PARAMETERS = {
    "ttl": ("PUT", "/v1/kv/exponent?"),
    "wait": ("GET", "/v1/kv/exponent?watch&"),
    "max-wait": ("GET", "/v1/kv?copies=1&"),
    "max-staleness": ("GET", "/v1/kv?"),
    "drain": ("POST", "/v1/cluster/leave?"),
}


def test_every_number_parameter_takes_an_exponent_within_its_limit(server: RunningServer) -> None:
    numbers = {name for name, parameter in PARAMETERS.items() if parameter["schema"]["type"] == "number"}
    assert numbers == set(NUMBER_PARAMETERS)
    for name, (method, target) in NUMBER_PARAMETERS.items():
        refused = server.call(method, f"{target}{name}=1e%2B09").json()
        assert refused["limit_value"] == PARAMETERS[name]["schema"]["maximum"]
        with serving(memory_node()) as own:  # it may leave
            assert own.call(method, f"{target}{name}=1.0E-1").status not in (400, 500), name
