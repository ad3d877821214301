"""Three in-memory nodes on loopback, which a test can partition."""

from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import dataclass, replace

import pytest

from tests.api.server import RunningServer, serving_cluster
from tests.runtime.nodes import peer_of

MAJORITY = "copies=majority&max-wait=30"


@dataclass
class ThreeNodes:
    a: RunningServer
    b: RunningServer
    c: RunningServer

    @contextmanager
    def cutting_off_c(self) -> Iterator[None]:
        self.c.block("a", "b")
        try:
            yield
        finally:
            self.c.heal()

    def write_without_c(self, *writes: tuple[str, str, bytes]) -> None:
        """Send each method, target and body to ``a``. Only ``a`` and ``b`` have them when this returns."""
        with self.cutting_off_c():
            for method, target, body in writes:
                written = self.a.call(method, with_query(target, MAJORITY), body)
                assert written.status in (200, 201, 204), written
                assert written.headers["kv-copies"] == "2/3"


@contextmanager
def three_nodes() -> Iterator[ThreeNodes]:
    with serving_cluster("abc") as servers:
        yield ThreeNodes(*servers)


def lose_acknowledgments(server: RunningServer, monkeypatch: pytest.MonkeyPatch, *, members: int = 1) -> None:
    """Make each write with ``copies`` at ``server`` miss its goal after it is stored."""
    find_copies = server.node.begin_find_copies

    def find_too_many_copies(dot, goal, wait_ms, reply):
        find_copies(dot, goal and replace(goal, count=members + 1), wait_ms, reply)

    monkeypatch.setattr(server.node, "begin_find_copies", find_too_many_copies)


def peer_address(server: RunningServer) -> str:
    return server.in_loop(lambda: peer_of(server.node))


def with_query(target: str, query: str) -> str:
    return f"{target}{'&' if '?' in target else '?'}{query}"
