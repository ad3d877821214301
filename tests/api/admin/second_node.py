"""A second node that joins a running one or bootstraps from it, and the member list that shows it."""

from collections.abc import Callable, Iterator
from contextlib import contextmanager

import pytest

from kvgossip.config import Tuning
from kvgossip.model.ids import Address
from kvgossip.replica.bootstrap.phases import Bootstrap
from tests.api.server import RunningServer, memory_node, serving
from tests.runtime.nodes import peer_of
from tests.waiting import DEADLINE_S, until

QUICK = Tuning(
    probe_interval_ms=200,
    probe_timeout_ms=round(1_000 * DEADLINE_S),
    seed_interval_ms=300,
    vitals_interval_ms=100,
)
"""Probes are frequent but never time out, so a member that has joined stays alive until it leaves."""
Member = dict[str, object]


def members_of(server: RunningServer, path: str = "/v1/cluster/members") -> dict[str, Member]:
    """The members by name. If two have the same name, the one that is alive."""
    members = server.get(path).json()["members"]
    assert isinstance(members, list)
    members.sort(key=lambda member: member["state"] == "alive")
    return {str(member["name"]): member for member in members}


@contextmanager
def joined(
    server: RunningServer, name: str = "n2", *, zone: str = "", tag: tuple[str, ...] = ()
) -> Iterator[RunningServer]:
    """Start a second node, and wait until it has joined ``server`` and is healthy."""
    peer = str(members_of(server)[server.node.settings.node]["peer"])
    with serving(memory_node(name, seeds=(peer,), zone=zone, tag=tag, tuning=QUICK)) as other:
        until(lambda: members_of(server).get(name, {}).get("state") == "alive")
        until(lambda: members_of(server)[name]["is_fit"])
        until(lambda: server.node.settings.node in members_of(other))
        yield other


@contextmanager
def bootstrapping_node(monkeypatch: pytest.MonkeyPatch) -> Iterator[tuple[RunningServer, Callable[[], None]]]:
    """Yield a node whose bootstrap is paused, and a function that lets it finish."""
    handle_equal, is_paused = Bootstrap.handle_synced, [True]

    def handle_equal_unless_paused(bootstrap: Bootstrap, peer: Address, at_ms: int) -> None:
        if not is_paused:
            handle_equal(bootstrap, peer, at_ms)

    monkeypatch.setattr(Bootstrap, "handle_synced", handle_equal_unless_paused)
    with serving(memory_node("n1")) as source:
        source.put("/v1/kv/k", b"real")
        seed = peer_of(source.node)
        with serving(memory_node("n2", seeds=(seed,), tuning=Tuning(exchange_interval_ms=200))) as joiner:
            yield joiner, is_paused.clear
