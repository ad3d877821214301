"""The node conforms to ``/openapi.json`` in its paths, statuses, headers and bodies."""

from typing import Any, cast, get_args

import msgspec
import pytest

from kvgossip.api.batches.operation import Get, KindName, WriteOperation
from kvgossip.api.routes.openapi import PARAMETERS, encode, operation_id
from kvgossip.api.routes.schemas import SCHEMAS
from kvgossip.api.routes.table import BY_EXACT_PATH, BY_PREFIX, ROUTES, find_resource
from tests.api.server import RunningServer, memory_node, serving

RNG_SEED = 3
EXAMPLES = 8
"""Good and bad requests to each operation, some 250 in all. ``make fuzz-http`` makes more."""


@pytest.fixture(scope="module", autouse=True)
def request_path_mode() -> None:
    """Run only once: fuzzing is slow, and nearly all its requests go to the router anyway."""


@pytest.mark.slow
def test_generated_requests_get_documented_responses() -> None:
    from tests.api.fuzzing import fuzz  # schemathesis is slow to import

    with serving(memory_node(allow_faults=True)) as server:
        counts = fuzz(f"http://127.0.0.1:{server.port}", examples=EXAMPLES, rng_seed=RNG_SEED)
    documented = {f"{route.method} {route.path}" for route in ROUTES}
    assert documented - {operation for operation, _ in counts} <= {"GET /openapi.json"}  # fetched beforehand
    assert {200, 201, 204, 400, 404} <= {status for _, status in counts}


def test_each_method_of_a_path_has_one_route() -> None:
    endpoints = [(route.path, route.method) for route in ROUTES]
    assert (
        len(endpoints)
        == len(set(endpoints))
        == sum(len(resource.routes) for resource in (BY_EXACT_PATH | BY_PREFIX).values())
    )


def test_operation_ids_are_unique() -> None:
    names = [operation_id(route) for route in ROUTES]
    assert len(names) == len(set(names))
    assert {"getKv", "putMv", "listKv", "deleteManyMv", "postBatch", "postClusterForget"} <= set(names)


def test_parameters_are_documented_in_correct_location() -> None:
    for route in ROUTES:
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
def test_routing_uses_raw_path(path: str, label: str) -> None:
    assert find_resource(path).label == label


def test_every_path_that_takes_get_takes_head(server: RunningServer) -> None:
    methods = {(route.path, route.method) for route in ROUTES}
    assert all((path, "HEAD") in methods for path, method in methods if method == "GET")


@pytest.mark.slow
def test_the_document_is_served(server: RunningServer) -> None:
    response = server.get("/openapi.json")
    assert (response.status, response.headers["content-type"]) == (200, "application/json")
    assert response.json()["openapi"] == "3.1.0"
    assert server.call("HEAD", "/openapi.json").headers["content-length"] == str(len(response.body))


def test_the_batch_line_schema_has_every_operation_kind_and_field() -> None:
    properties = cast("Any", SCHEMAS["Line"])["properties"]
    operations = get_args(Get | WriteOperation)
    fields = {field.encode_name for operation in operations for field in msgspec.structs.fields(operation)}
    assert set(properties) == {"op", *fields}
    assert set(properties["op"]["enum"]) == {operation.__struct_config__.tag for operation in operations}
    assert set(properties["kind"]["enum"]) == set(get_args(KindName))


def test_the_document_is_at_most_600_kb() -> None:
    assert len(encode(ROUTES)) <= 600_000
