"""The schemas of ``/openapi.json`` describe exactly what nodes send and accept, in every operation."""

import json
from typing import Any

import pytest
from jsonschema import Draft202012Validator

from kvgossip.api.routes.schemas.admin import ADMIN_SCHEMAS
from kvgossip.api.routes.schemas.data import DATA_SCHEMAS
from tests.api.openapi_checker import Exchange, defects, mismatches, unexercised
from tests.api.openapi_exchanges import record_exchanges

REMOVED = object()
SCHEMAS = ("components", "schemas")
CHECK = ("paths", "/v1/cluster/check", "get", "responses")
CHECK_BODY = (*CHECK, "200", "content", "application/json")


@pytest.fixture(scope="module", autouse=True)
def request_path_mode() -> None:
    """Run only once: the router builds all JSON responses."""


@pytest.fixture(scope="module")
def exchanges(tmp_path_factory: pytest.TempPathFactory) -> list[Exchange]:
    return record_exchanges(tmp_path_factory.mktemp("openapi"))


@pytest.fixture
def document(exchanges: list[Exchange]) -> Any:
    """A new copy of the document that a node has served."""
    (served,) = (each.response for each in exchanges if (each.method, each.path) == ("GET", "/openapi.json"))
    return json.loads(served.data)


def mutate(document: Any, path: tuple[str, ...], value: object) -> None:
    for name in path[:-1]:
        document = document[name]
    if value is REMOVED:
        del document[path[-1]]
    else:
        document[path[-1]] = value


def field(schema: str, name: str, *rest: str) -> tuple[str, ...]:
    return (*SCHEMAS, schema, "properties", name, *rest)


def test_every_operation_is_exercised(document: Any, exchanges: list[Exchange]) -> None:
    assert unexercised(document, exchanges) == set(), "call them in tests/api/openapi_exchanges.py"
    document["paths"]["/v1/new"] = {"get": {}}
    failure = Exchange("GET", "/v1/new", "/v1/new", None, 404, None)
    assert unexercised(document, [*exchanges, failure]) == {("GET", "/v1/new")}


def test_requests_and_responses_match_the_document(document: Any, exchanges: list[Exchange]) -> None:
    assert not (found := list(mismatches(document, exchanges))), "\n".join(found)


def test_bodies_are_typed_and_extensible_and_numbers_have_64_bits(document: Any) -> None:
    assert not (found := list(defects(document))), "\n".join(found)


def test_schemas_are_valid_and_have_distinct_names(document: Any) -> None:
    Draft202012Validator.check_schema({"$defs": document["components"]["schemas"]})
    assert not ADMIN_SCHEMAS.keys() & DATA_SCHEMAS.keys()


@pytest.mark.parametrize(
    ("endpoint", "path", "value", "complaint"),
    [
        ("/v1/status", field("Status", "cluster_id"), REMOVED, "'cluster_id' was unexpected"),
        ("/v1/status", field("Status", "not_ready_because", "type"), "string", "None is not of type"),
        ("/v1/status", field("Status", "data_dir_inode"), {"format": "int64"}, "is not a 'int64'"),
        ("/v1/status", field("Seed", "state", "x-extensible-enum"), ["refused"], "'reached' is not one of"),
        ("/v1/status", field("Lag", "stalled_ms"), REMOVED, "'stalled_ms' was unexpected"),
        ("/v1/status", field("Certificate", "port"), REMOVED, "'port' was unexpected"),
        ("/v1/status", field("LastBackup", "taken_ms"), REMOVED, "'taken_ms' was unexpected"),
        ("/v1/cluster/retirement", field("RetirementBlocker", "has_fault_rule"), REMOVED, "was unexpected"),
        ("/v1/cluster/check", field("HealthWarning", "detail"), REMOVED, "'detail' was unexpected"),
        ("/v1/cluster/check", (*CHECK, "200"), REMOVED, "the status is not declared"),
        ("/v1/cluster/check", CHECK_BODY, REMOVED, "application/json is not declared"),
        ("/v1/cluster/leave", (*SCHEMAS, "Leaving", "required"), ["is_last"], "is a required property"),
        ("/v1/cluster/tags", ("paths", "/v1/cluster/tags", "put", "requestBody"), REMOVED, "not declared"),
        ("/v1/mirrors", field("MirrorMarker", "upstream"), REMOVED, "request: $: Additional properties"),
        ("/v1/kv", field("Item", "expires_ms"), REMOVED, "'expires_ms' was unexpected"),
        ("/v1/kv", field("Problem", "detail"), REMOVED, "'detail' was unexpected"),
        ("/v1/batch", field("Line", "ttl"), REMOVED, "'ttl' was unexpected"),
    ],
    ids=lambda part: ".".join(part[1:]) if isinstance(part, tuple) else "",
)
def test_a_wrong_document_does_not_match(
    document: Any,
    exchanges: list[Exchange],
    endpoint: str,
    path: tuple[str, ...],
    value: object,
    complaint: str,
) -> None:
    mutate(document, path, value)
    selected = [each for each in exchanges if each.path == endpoint]
    assert any(complaint in found for found in mismatches(document, selected))


@pytest.mark.parametrize(
    ("path", "value", "complaint"),
    [
        ((*CHECK_BODY, "schema"), REMOVED, "no real schema"),
        ((*CHECK_BODY, "schema"), {"type": "object"}, "no real schema"),
        (field("Item", "expires_ms", "format"), REMOVED, "not int64"),
        (field("Lag", "remaining_ms", "format"), "int32", "not int64"),
        (field("Aggregate", "sum", "format"), REMOVED, "not double"),
        ((*SCHEMAS, "Member", "additionalProperties"), REMOVED, "later fields"),
    ],
    ids=lambda part: ".".join(part[1:]) if isinstance(part, tuple) else "",
)
def test_a_weak_schema_is_a_defect(
    document: Any, path: tuple[str, ...], value: object, complaint: str
) -> None:
    mutate(document, path, value)
    assert any(complaint in found for found in defects(document))
