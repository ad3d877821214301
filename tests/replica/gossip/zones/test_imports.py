"""Small writes and renewals overtake an import on a narrow link between zones. All times are simulated."""

import pytest

from kvgossip.replica.writes.operations import Touch
from tests.replica.gossip.zones.sites import Sites, numbered_keys
from tests.replica.manual_replica import WALL_MS
from tests.suites import cases

NARROW_BYTES_PER_MS = 32
IMPORT_BYTES = 300_000


def connect(route: str) -> Sites:
    """Only the last hop to zone b is narrow, so on a relayed route the backlog forms at the hub."""
    if route == "direct":
        sites = Sites("a1 b1", delay_ms=40)
    else:
        sites = Sites("h1 a1 b1", delay_ms=40, blocked_links=[("a1", "b1"), ("b1", "a1")])
    sites.bytes_per_ms_by_zone["b"] = NARROW_BYTES_PER_MS
    return sites


@cases("size", [300, 3_000, 30_000, 300_000], ci=1)
@pytest.mark.parametrize("route", ["direct", "relayed"])
def test_a_small_write_and_a_renewal_overtake_an_import_with_the_same_prefix(route: str, size: int) -> None:
    sites = connect(route)
    writer, reader = sites["a1"], sites["b1"]
    [instance] = sites.write("a1", ["app/instance"], 300)
    sites.wait(sites.have_converged)
    sites.write("a1", numbered_keys("app", IMPORT_BYTES // size), size)
    sites.run(1_000)

    [key] = sites.write("a1", ["app/flag"], 300)
    assert sites.wait(lambda: "b1" in sites.holders(key)) <= 1_500
    before = reader.replica.rows.get(instance)
    writer.submit([Touch(instance, WALL_MS + 3_600_000)])
    assert sites.wait(lambda: reader.replica.rows.get(instance) != before) <= 1_500

    assert not sites.have_converged()
    assert sites.wait(sites.have_converged) < 1.3 * IMPORT_BYTES / NARROW_BYTES_PER_MS


def test_an_import_on_a_fast_link_fills_the_window_after_three_round_trips() -> None:
    sites = Sites("a1 b1", delay_ms=40, bytes_per_ms=125_000)
    sites.write("a1", numbered_keys("app", 270), 3_000)
    sites.run(4 * 80)
    assert sites.have_converged()
