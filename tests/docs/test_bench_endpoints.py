"""The benchmark of stalls has a request for every endpoint."""

from bench.serving.endpoints import endpoint_of, endpoints
from bench.serving.largest_requests import cases


def test_every_route_has_a_case() -> None:
    assert {endpoint_of(case) for case in cases("127.0.0.1:1", "dot")} == set(endpoints())
