"""The node answers as ``/openapi.json`` says: with no other path, status, header or body."""

from typing import cast

import pytest

from kvgossip.api.routes.openapi import name_of
from kvgossip.api.routes.openapi_components import PARAMETERS
from kvgossip.api.routes.table import EXACT, NAMED, TABLE, find_place
from tests.api.server import Served, memory_node, serving

RNG_SEED = 3
EXAMPLES = 8
"""Good and bad requests to each operation, some 250 in all. ``make fuzz-http`` makes more."""


@pytest.fixture(scope="module", autouse=True)
def short_or_long() -> None:
    """Run once only: it takes long, and nearly all of its requests take the long path anyway."""


@pytest.mark.long
def test_requests_drawn_from_the_document_are_answered_as_it_says() -> None:
    from tests.api.fuzzing import fuzz  # schemathesis is slow to import

    with serving(memory_node(allow_faults=True)) as served:
        counts = fuzz(f"http://127.0.0.1:{served.port}", examples=EXAMPLES, rng_seed=RNG_SEED)
    documented = {f"{route.method} {route.path}" for route in TABLE}
    assert documented - {operation for operation, _ in counts} <= {"GET /openapi.json"}  # asked for before
    assert {200, 201, 204, 400, 404} <= {status for _, status in counts}


def test_each_method_of_a_path_has_one_route() -> None:
    served = [(route.path, route.method) for route in TABLE]
    assert len(served) == len(set(served)) == sum(len(place.routes) for place in (EXACT | NAMED).values())


def test_each_operation_has_a_name_of_its_own() -> None:
    names = [name_of(route) for route in TABLE]
    assert len(names) == len(set(names))
    assert {"getKv", "putMv", "listKv", "deleteManyMv", "postBatch", "postClusterForget"} <= set(names)


def test_headers_and_parameters_of_a_query_are_what_the_document_calls_them() -> None:
    for route in TABLE:
        assert all(cast(dict[str, str], PARAMETERS[name])["in"] == "query" for name in route.query)
        assert all(cast(dict[str, str], PARAMETERS[name])["in"] == "header" for name in route.headers)


@pytest.mark.parametrize(
    ("path", "label"),
    [
        ("/v1/kv", "/v1/kv"),
        ("/v1/kv/", "/v1/kv/"),
        ("/v1/kv//v1/mv/a", "/v1/kv/"),
        ("/v1/mv/a/", "/v1/mv/"),
        ("/v1/cluster/forget/n", "/v1/cluster/forget/"),
        ("/v1/cluster/forget", "other"),
        ("/livez/", "other"),
        ("/V1/kv/a", "other"),
        ("/v1/%6bv/a", "other"),
        ("", "other"),
    ],
)
def test_the_raw_path_decides_which_route_is_meant(path: str, label: str) -> None:
    assert find_place(path).label == label


def test_every_path_that_takes_get_takes_head(served: Served) -> None:
    methods = {(route.path, route.method) for route in TABLE}
    assert all((path, "HEAD") in methods for path, method in methods if method == "GET")


@pytest.mark.long
def test_the_document_is_served(served: Served) -> None:
    answer = served.get("/openapi.json")
    assert (answer.status, answer.headers["content-type"]) == (200, "application/json")
    assert answer.json()["openapi"] == "3.1.0"
    assert served.call("HEAD", "/openapi.json").headers["content-length"] == str(len(answer.body))
