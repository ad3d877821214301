"""The status code tables in the docs are complete, and each listed cause produces its status."""

import re
from collections.abc import Iterator
from typing import cast

import pytest

from kvgossip.api.batches import handler
from kvgossip.api.http.problem import Problem
from kvgossip.api.keys import listing
from kvgossip.api.routes import openapi
from kvgossip.api.routes.openapi import HEADERS, PARAMETERS
from kvgossip.api.routes.table import ROUTES
from kvgossip.model.aggregate import METRICS
from kvgossip.service import pipeline, ranges
from kvgossip.service.validation import TTL_S_MAX
from tests.api.server import RunningServer, memory_node, serving
from tests.api.status_cases import CAUSES, OPERATORS_CAUSES, Cause
from tests.docs.markdown import read, rows, section
from tests.suites import cases

PAGE = read("docs/reference/http.md")
ADMIN_PAGE = read("docs/reference/admin-api.md")
NAME = re.compile(r"[`?&{]([\w-]+)")
"""A name at the start of a code span, in a query string, or in a path template."""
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


@cases("cause", ALL, ids=lambda cause: f"{cause.status} {cause.problem or cause.text}", quick=3)
def test_every_cause_has_its_status(
    server: RunningServer, monkeypatch: pytest.MonkeyPatch, cause: Cause
) -> None:
    assert cause.trigger(server, monkeypatch) == (cause.status, cause.problem)


def test_documented_tables_match_causes() -> None:
    for causes, documented in (
        (CAUSES, section(PAGE, "Status codes")),
        (OPERATORS_CAUSES, section(ADMIN_PAGE, "Admin status codes")),
    ):
        listed = {
            (int(status), name.strip("`")) for status, names, _ in rows(documented) for name in names.split()
        }
        assert listed == {(cause.status, cause.problem) for cause in causes if cause.problem}


def test_every_problem_has_a_cause() -> None:
    assert {(cause.status, cause.problem) for cause in ALL if cause.problem} == {
        (problem.status, problem.type.removeprefix("/problems/")) for problem in Problem
    }


def test_every_header_is_on_the_page_and_no_other() -> None:
    headers = {name for name in (*HEADERS, *PARAMETERS) if name[0].isupper()}
    assert headers - STANDARD_HEADERS - INFRASTRUCTURE_HEADERS <= set(NAME.findall(PAGE))
    in_table = {row[0].strip("`") for row in rows(section(PAGE, "Headers"))}
    assert in_table | set(re.findall(r"Kv-[\w-]+", PAGE + ADMIN_PAGE)) <= headers | STANDARD_HEADERS


def test_every_parameter_is_in_the_reference_and_no_other() -> None:
    reference = PAGE + ADMIN_PAGE + read("docs/reference/data-types.md")
    assert set(PARAMETERS) <= set(NAME.findall(reference))
    own_requests = reference.replace(section(PAGE, "Coming from Consul or etcd"), "")
    assert set(re.findall(r"[?&]([a-z-]+)", own_requests)) <= set(PARAMETERS)
    assert all(f"`{metric}`" in section(ADMIN_PAGE, "Aggregates") for metric in METRICS)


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
