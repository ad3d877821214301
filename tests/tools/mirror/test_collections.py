"""A mirror follows sets and maps by watching them."""

import json
from collections.abc import Callable
from math import inf

import pytest

from kvgossip.model.ids import Kind, make_key
from kvgossip.tools.mirror import comparison, watches
from kvgossip.tools.mirror.cluster import Cluster
from kvgossip.tools.mirror.comparison import KeyRange
from tests.api.server import url_of
from tests.tools.mirror.sites import ADMIN, Sites, write
from tests.waiting import DEADLINE_S

ADMINS, SITE = {"key": "app/admins", "kind": "set"}, {"key": "app/site", "kind": "map"}
CHANGES = (
    SITE | {"field": "hits", "op": "add", "add": 3},
    SITE | {"field": "theme", "value": "dark", "ttl": 9_000},
    SITE | {"op": "touch", "ttl": 8_000},
    SITE | {"op": "touch", "ttl": "never"},
    {"key": "app/new \u00e9", "kind": "set", "member": ""},
    {"key": "app/new \u00e9", "kind": "set", "op": "touch", "ttl": 8_000},
)


@pytest.fixture
def compared(monkeypatch: pytest.MonkeyPatch) -> list[KeyRange]:
    """The ranges that the mirror has compared."""
    found: list[KeyRange] = []
    compare_ranges: Callable = comparison.compare_ranges

    def record(source, destination, ranges):
        found.extend(ranges)
        return compare_ranges(source, destination, ranges)

    monkeypatch.setattr(comparison, "compare_ranges", record)
    return found


@pytest.mark.slow
@pytest.mark.parametrize("side", ["source", "destination"])
def test_changes_arrive_without_comparing_a_prefix(sites: Sites, side: str, compared: list[KeyRange]) -> None:
    server = getattr(sites, side)
    with sites.following() as step_until:
        compared.clear()
        for change in CHANGES if side == "source" else CHANGES[:3] + CHANGES[4:5]:
            write(server, change)
            assert not sites.are_equal()
            step_until(sites.are_equal)
        assert not compared
        # A collection that has had a TTL is deleted by one write, which names no element.
        assert json.loads(server.call("DELETE", "/v1/set/app/admins", None, ADMIN).body)["deleted"] == 1
        step_until(sites.are_equal)
        assert compared == [KeyRange(Kind.SET, "app/admins\0")]
    assert sites.destination.get("/v1/set/app/admins?count").json()["count"] == (side == "destination")


@pytest.mark.slow
def test_a_map_that_expires_only_at_the_destination_is_copied_again(sites: Sites) -> None:
    with sites.following() as step_until:
        write(sites.destination, SITE | {"op": "touch", "ttl": 0.001})
        step_until(sites.are_equal)
    assert sites.destination.get("/v1/map/app/site?count").json()["count"] == 2


@pytest.mark.slow
def test_a_set_whose_name_fits_no_path_gets_its_ttl(sites: Sites) -> None:
    name = {"key": "app/../../billing", "kind": "set"}
    with sites.following() as step_until:
        for change in ({"member": "ada"}, {"op": "touch", "ttl": 8_000}):
            write(sites.source, name | change)
            assert not sites.are_equal()
            step_until(sites.are_equal)


def test_a_repeated_cutoff_needs_no_second_comparison(sites: Sites, compared: list[KeyRange]) -> None:
    admins = make_key(Kind.SET, b"app/admins")
    [node] = (
        Cluster("--from", url_of(sites.source), DEADLINE_S, token_file=sites.directory / "reader")
        .nodes()
        .split()
    )
    collections = comparison.ChangedCollections(node, node)
    node_watches = watches.Watches(node, [KeyRange(Kind.SET, "app/")], collections)
    for cutoff, comparison_count in ("", 1), ("", 1), ("12:00", 2), ("12:00", 2), ("", 3):
        node_watches._add_collection(admins, "refresh", cutoff=cutoff)
        while collections.due_s < inf:
            collections.take_differences()
        assert len(compared) == comparison_count
