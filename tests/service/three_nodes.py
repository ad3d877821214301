"""Three in-memory nodes on loopback, which a test can partition."""

import json
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from dataclasses import dataclass, replace

import pytest

from tests.api.server import RunningServer, memory_node, serving
from tests.waiting import until

MAJORITY = "copies=majority&max-wait=30"


@dataclass
class ThreeNodes:
    a: RunningServer
    b: RunningServer
    c: RunningServer

    @contextmanager
    def cutting_off_c(self) -> Iterator[None]:
        assert self.c.call("POST", "/v1/faults", json.dumps({"block": ["a", "b"]}).encode()).status < 300
        try:
            yield
        finally:
            self.c.call("DELETE", "/v1/faults")

    def write_without_c(self, *writes: tuple[str, str, bytes]) -> None:
        """Send each method, target and body to ``a``. Only ``a`` and ``b`` have them when this returns."""
        with self.cutting_off_c():
            for method, target, body in writes:
                written = self.a.call(method, with_query(target, MAJORITY), body)
                assert written.status in (200, 201, 204), written
                assert written.headers["kv-copies"] == "2/3"


@contextmanager
def three_nodes() -> Iterator[ThreeNodes]:
    with ExitStack() as stack:
        first = stack.enter_context(serving(memory_node("a")))
        seeds = (peer_address(first),)
        others = [
            stack.enter_context(serving(memory_node(name, seeds=seeds, allow_faults=True))) for name in "bc"
        ]
        for server in (first, *others):
            until(lambda: _is_ready(server), "the nodes know each other")  # noqa: B023
        yield ThreeNodes(first, *others)


def lose_acknowledgments(server: RunningServer, monkeypatch: pytest.MonkeyPatch, *, members: int = 1) -> None:
    """Make each write with ``copies`` at ``server`` miss its goal after it is stored."""
    find_copies = server.node.begin_find_copies

    def find_too_many_copies(dot, goal, wait_ms, reply):
        find_copies(dot, goal and replace(goal, count=members + 1), wait_ms, reply)

    monkeypatch.setattr(server.node, "begin_find_copies", find_too_many_copies)


def peer_address(server: RunningServer) -> str:
    members = server.in_loop(lambda: server.node.replica.members(server.node.now()))
    return next(status.member.peer for status in members if status.is_self)


def with_query(target: str, query: str) -> str:
    return f"{target}{'&' if '?' in target else '?'}{query}"


def _is_ready(server: RunningServer) -> bool:
    return server.get("/v1/kv?copies=all").headers.get("kv-copies") == "3/3"
