"""A node serves its own session tokens even if its clock omits their writes, and another node does not."""

import pytest

from kvgossip.model.causality.dot import Dot
from kvgossip.model.causality.node_clock import NodeClock
from kvgossip.model.tokens.session_token import CommitPosition, Session
from kvgossip.replica.writes.commit_positions import EARLIER_RUNS_MAX, CommitPositions
from kvgossip.service.caller import Caller
from kvgossip.service.sessions import SessionCache
from kvgossip.store.interface import CommitBatch
from kvgossip.store.memory import MemoryStore
from tests.api.server import memory_node, serving


@pytest.fixture(scope="module")
def servers():
    with serving(memory_node()) as home, serving(memory_node()) as other:
        yield home, other


def token_of(server, counter: int) -> str:
    """Return a token for a write that the server's clock does not cover, as if it had dropped the dot."""
    session = Session(NodeClock().with_dots([Dot(7, counter)]))
    return server.node.replica.session_token(session, server.node.secret)


def read(server, *tokens: str):
    return server.call("GET", "/v1/kv/k?max-wait=0", headers={"Kv-Session": ", ".join(tokens)})


def test_own_tokens_are_served_alone_joined_and_renewed(servers) -> None:
    home, _ = servers
    home.put("/v1/kv/k", b"1")
    joined = read(home, token_of(home, 1), token_of(home, 3))
    home.put("/v1/kv/k", b"2")
    renewed = read(home, joined.headers["kv-session"])
    assert (joined.status, renewed.status, read(home, renewed.headers["kv-session"]).status) == (200,) * 3


def test_token_of_another_node_waits_even_beside_an_own_one(servers) -> None:
    home, other = servers
    for tokens in ([token_of(other, 1)], [token_of(home, 1), token_of(other, 3)]):
        response = read(home, *tokens)
        assert (response.status, response.json()["type"]) == (503, "/problems/behind")


def test_node_does_not_vouch_for_a_session_that_it_cannot_serve(servers) -> None:
    home, other = servers
    joined = SessionCache(home.node).read(f"{token_of(home, 1)}, {token_of(other, 3)}")
    assert read(home, Caller(home.node, session=joined).token()).status == 503


def test_only_the_latest_runs_are_remembered() -> None:
    store = MemoryStore(0)
    for run in range(1, EARLIER_RUNS_MAX + 2):
        batch = CommitBatch([], {})
        CommitPositions(store, run).begin_commit(batch.meta, has_rows=False)
        store.prepare(batch)
        store.write(batch)
        store.publish(batch)
    positions = CommitPositions(store, 0)
    reached = [positions.has_reached(CommitPosition(*each)) for each in ((1, 1), (2, 1), (2, 2))]
    assert reached == [False, True, False]


def test_commit_without_rows_keeps_the_position_unless_one_has_failed() -> None:
    positions, numbers = CommitPositions(MemoryStore(0), 1), []
    for has_rows, succeeds in ((False, True), (False, True), (True, False), (False, True), (True, True)):
        meta: dict[str, bytes | None] = {}
        positions.begin_commit(meta, has_rows=has_rows)
        if succeeds:
            positions.finish_commit()
        numbers.append((positions.latest.number, bool(meta)))
    assert numbers == [(1, True), (1, False), (1, True), (3, True), (4, True)]
