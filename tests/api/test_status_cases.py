"""The status code tables in the docs are complete, and each listed cause produces its status."""

import re
from collections.abc import Iterator
from typing import cast

import pytest

from kvgossip.api.batches import handler
from kvgossip.api.http.problem import Problem
from kvgossip.api.keys import listing
from kvgossip.api.routes import openapi
from kvgossip.api.routes.openapi_components import HEADERS, PARAMETERS
from kvgossip.api.routes.table import ROUTES
from kvgossip.model.aggregate import METRICS
from kvgossip.service import pipeline, ranges
from kvgossip.service.validation import TTL_S_MAX
from tests.api.server import RunningServer, memory_node, serving
from tests.api.status_cases import CAUSES, OPERATORS_CAUSES, Cause, table
from tests.docs.markdown import read, rows, section

PAGE = read("docs/HTTP.md")
OPERATORS_PAGE = read("docs/OPERATORS-API.md")
NAME = re.compile(r"`([\w-]+)`")
STANDARD_HEADERS = {"Content-Type", "WWW-Authenticate"}
INFRASTRUCTURE_HEADERS = {
    *("Accept-Encoding", "Access-Control-Allow-Origin", "Access-Control-Expose-Headers", "Cache-Control"),
    *("Content-Security-Policy", "Date", "Set-Cookie", "Vary", "X-Accel-Buffering", "X-Content-Type-Options"),
    *("Location", "Referrer-Policy"),
}
"""Headers for browsers, proxies and HTTP libraries: applications need not read them."""
ALL = [*CAUSES, *OPERATORS_CAUSES]


@pytest.fixture(scope="module")
def server(request_path_mode: None) -> Iterator[RunningServer]:
    with serving(memory_node(allow_faults=True)) as server:
        yield server


@pytest.mark.sampled(24)
@pytest.mark.parametrize("cause", ALL, ids=lambda cause: f"{cause.status} {cause.problem or cause.text}")
def test_every_cause_has_its_status(
    server: RunningServer, monkeypatch: pytest.MonkeyPatch, cause: Cause
) -> None:
    assert cause.trigger(server, monkeypatch) == (cause.status, cause.problem)


def test_documented_tables_match_causes() -> None:
    for causes, documented in (
        (CAUSES, section(PAGE, "Status codes")),
        (OPERATORS_CAUSES, section(OPERATORS_PAGE, "Status codes")),
    ):
        assert rows(documented) == rows(table(causes)), "python -m tests.api.status_cases prints them"


def test_every_problem_has_a_cause() -> None:
    assert {(cause.status, cause.problem) for cause in ALL if cause.problem} == {
        (problem.status, problem.type.removeprefix("/problems/")) for problem in Problem
    }


def test_every_header_and_parameter_is_on_the_page_and_no_other() -> None:
    documented = rows(section(PAGE, "Headers")) + rows(section(PAGE, "Query parameters"))
    listed = {name for row in documented for name in NAME.findall(row[0])}
    in_paths, for_operators = {"key", "name", "node", "dot"}, {"metric", "after", "drain"}
    assert (
        listed - STANDARD_HEADERS
        == {*HEADERS, *PARAMETERS} - STANDARD_HEADERS - INFRASTRUCTURE_HEADERS - in_paths - for_operators
    )
    assert all(f"`{metric}`" in section(OPERATORS_PAGE, "Aggregates") for metric in METRICS)


def test_the_limits_of_listings_batches_and_expiry_are_on_the_page() -> None:
    for limit in (
        f"{listing.LIST_LIMIT_DEFAULT} keys",
        f"{listing.LIST_LIMIT_MAX:,} at most",
        f"{ranges.PAGE_ROWS_MAX:,} rows",
        f"{ranges.PAGE_BYTES_MAX >> 20} MiB",
        f"{handler.LINE_BYTES_MAX >> 20} MiB",
        f"{pipeline.IN_FLIGHT_MAX} lines",
        f"{pipeline.BYTES_IN_FLIGHT_MAX >> 20} MiB",
        f"{TTL_S_MAX:,}",
    ):
        assert limit in PAGE, limit


def test_every_documented_status_has_a_cause_and_no_other() -> None:
    paths = cast(dict[str, dict[str, dict[str, dict[str, object]]]], openapi.document(ROUTES)["paths"])
    documented = {
        int(status)
        for methods in paths.values()
        for operation in methods.values()
        for status in operation["responses"]
    }
    assert documented == {cause.status for cause in ALL}
