"""A resumed watch reports the delete of a set, even if a concurrent TTL has the same timestamp and wins."""

from functools import partial

import pytest

from kvgossip.model.ids import Key, Kind, element_bounds, make_collection_key, make_element_key
from kvgossip.replica.watches.target import WatchTarget
from kvgossip.replica.writes.datatypes import ttl_writes
from kvgossip.replica.writes.operations import DropCollection, Touch
from tests.replica.history.recorded import HOUR_MS
from tests.replica.manual_replica import run
from tests.replica.membership.clusters import settled_cluster
from tests.replica.watches.watch_client import resume, take_token

SET = make_collection_key(Kind.SET, b"s")
ONE_SET = WatchTarget((Key(element_bounds(SET)[0]),), collection=SET)
ALL_SETS = WatchTarget((Key(bytes([Kind.SET])),), spans_collections=True)


@pytest.mark.parametrize("target", [ONE_SET, ALL_SETS], ids=["one", "all"])
@pytest.mark.parametrize("does_ttl_win", [True, False])
def test_a_delete_that_ties_with_a_ttl_is_reported_once(
    target: WatchTarget, does_ttl_win: bool, monkeypatch: pytest.MonkeyPatch
) -> None:
    nodes = sorted(
        settled_cluster(2), key=lambda node: node.replica.group_commit.writer.id, reverse=not does_ttl_win
    )
    deleting, watched = nodes
    deleting.write(make_element_key(SET, b"a"), b"")
    deleting.apply(Touch(SET, deleting.now.wall_ms + HOUR_MS))
    run(nodes, 1_000)
    deleting.apply(DropCollection(SET))
    # A TTL that an earlier release has stored can have the odd timestamp of a delete.
    with monkeypatch.context() as patch:
        patch.setattr(ttl_writes, "_plan_write", partial(ttl_writes._plan_write, is_drop=True))
        watched.apply(Touch(SET, watched.now.wall_ms + 2 * HOUR_MS))
    token = take_token(watched, target)
    run(nodes, 1_000)
    expiry = watched.replica.rows.get(SET).expiry
    assert (expiry.permanent_cutoff, bool(expiry.at_ms)) == (expiry.timestamp, does_ttl_win)
    assert "s" in resume(watched, token, target)[1]
    assert resume(watched, take_token(watched, target), target) == ([], [])


@pytest.mark.parametrize("target", [ONE_SET, ALL_SETS], ids=["one", "all"])
@pytest.mark.parametrize("is_deleter_first", [True, False])
@pytest.mark.parametrize("ttl_ms", [0, 2 * HOUR_MS], ids=["removed", "renewed"])
def test_a_delete_never_ties_with_a_ttl(target: WatchTarget, is_deleter_first: bool, ttl_ms: int) -> None:
    nodes = sorted(
        settled_cluster(2), key=lambda node: node.replica.group_commit.writer.id, reverse=not is_deleter_first
    )
    deleting, watched = nodes
    deleting.write(make_element_key(SET, b"a"), b"")
    deleting.apply(Touch(SET, deleting.now.wall_ms + HOUR_MS))
    run(nodes, 1_000)
    deleting.apply(DropCollection(SET))
    watched.apply(Touch(SET, ttl_ms and watched.now.wall_ms + ttl_ms))
    assert deleting.replica.rows.get(SET).timestamp != watched.replica.rows.get(SET).timestamp
    token = take_token(watched, target)
    run(nodes, 1_000)
    assert "s" in resume(watched, token, target)[1]
    assert resume(watched, take_token(watched, target), target) == ([], [])
