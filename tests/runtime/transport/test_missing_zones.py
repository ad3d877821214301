"""Tests which round trips show that a cluster without zones spans several sites."""

from dataclasses import replace

import pytest

from kvgossip.model.ids import Address, Generation, ReplicaId
from kvgossip.model.member import Member
from kvgossip.replica.interface.effects import Event
from kvgossip.replica.interface.status import MemberStatus
from kvgossip.runtime.transport.peer_state import LinkState
from kvgossip.runtime.transport.wan.missing_zones import MissingZones


class Observer:
    def __init__(self) -> None:
        self.events: list[Event] = []
        self._detector = MissingZones(self.events.append)

    def warns(
        self, *round_trips_ms: float | None, zone: str = "", state: str = "alive", generation: int = 1
    ) -> bool:
        """Observe a peer for each round trip. The keywords describe the last one."""
        members, links = [], {}
        for index, round_trip_ms in enumerate(round_trips_ms):
            member = Member(ReplicaId(index), Generation(1), 1, f"n{index}", Address(f"n{index}:1"), "", "")
            members.append(MemberStatus(member, "alive", 0, 0, 0.0, None, is_self=False))
            if round_trip_ms is not None:
                links[member.peer] = LinkState(is_open=True, min_round_trip_s=round_trip_ms / 1_000)
        last = replace(members[-1].member, zone=zone, generation=Generation(generation))
        members[-1] = replace(members[-1], member=last, state=state)
        self._detector.observe(members, links)
        return self._detector.is_detected


@pytest.mark.parametrize(
    ("round_trips_ms", "warns"),
    [
        pytest.param((0.2, 80, 80), True, id="two sites"),
        pytest.param((0.2, 0.2, 80), True, id="a branch with one node"),
        pytest.param((0.2, 0.9, 1.5), False, id="one site"),
        pytest.param((0.2, 6, 6), False, id="two sites in one city"),
        pytest.param((30, 80, 150), False, id="one node per site"),
        pytest.param((7, 80, 150), False, id="one node per site, and two sites are close"),
        pytest.param((0, 80, 80), False, id="a link without a measurement"),
        pytest.param((0.2, None, None), False, id="peers without a link"),
    ],
)
def test_the_warning_needs_a_nearby_and_a_distant_peer(
    round_trips_ms: tuple[float | None, ...], warns: bool
) -> None:
    observer = Observer()
    assert [observer.warns(*round_trips_ms) for _ in range(3)] == [False, warns, warns]
    assert len(observer.events) == warns


@pytest.mark.parametrize("round_trips_ms", [(0.2, 80), (80, 0.2)])
@pytest.mark.parametrize(("zone", "state"), [("b", "alive"), ("", "down"), ("", "left")])
def test_the_warning_ends_when_a_peer_gets_a_zone_or_is_gone(
    round_trips_ms: tuple[float, ...], zone: str, state: str
) -> None:
    observer = Observer()
    assert [observer.warns(*round_trips_ms) for _ in range(2)] == [False, True]
    assert not observer.warns(*round_trips_ms, zone=zone, state=state)


def test_congestion_does_not_make_a_nearby_peer_distant() -> None:
    observer = Observer()
    # The first link opens during congestion, and so does the one that replaces it.
    assert not any(observer.warns(0.2, each_ms) for each_ms in (40, 0.2, None, 40, 40, 40))


def test_a_peer_that_restarts_is_measured_again() -> None:
    observer = Observer()
    observer.warns(0.2, 0.2)
    assert [observer.warns(0.2, 80, generation=2) for _ in range(2)] == [False, True]


def test_the_warning_outlasts_a_closed_link_and_is_logged_once() -> None:
    observer = Observer()
    assert [observer.warns(0.2, each_ms) for each_ms in (80, 80, None)] == [False, True, True]
    assert [observer.warns(0.2, 80, state=state) for state in ("down", "alive", "suspect")] == [
        False,
        False,
        True,
    ]
    (event,) = observer.events
    assert (event.name, event.fields["member"], event.fields["round_trip_ms"]) == ("zones-missing", "n1", 80)
    assert "--zone" in str(event.fields["reason"])
