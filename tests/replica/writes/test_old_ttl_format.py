"""Stored rows without a TTL history still replicate, merge, expire, renew and are garbage-collected."""

import pytest

from kvgossip.model.crdt.entry import has_ttl_history
from kvgossip.replica.writes.operations import Increment, Touch
from tests.replica.writes.ttl_pair import COUNTER, GC_MS, LONG_MS, MAP, TtlPair, X, stage_in_old_format

TTL_MS = 8_000

pytestmark = pytest.mark.parametrize(("owner", "key"), [(COUNTER, COUNTER), (MAP, X)], ids=["counter", "map"])


def add_in_old_format(pair, node, increment, owner, ttl_ms):
    """Increment and set the TTL. The row is converted before the commit, so that no history is gossiped."""
    node.replica.write([increment, Touch(owner, pair.wall_ms(node) + ttl_ms)], pair.now(node))
    stage_in_old_format(node.replica, owner)
    node.perform_effects()


def pair_with_old_row(owner, key):
    """Return a pair in which ``key`` is 5 for ``TTL_MS``. Node B has received the row from node A."""
    pair = TtlPair()
    add_in_old_format(pair, pair.a, Increment(key, 5), owner, TTL_MS)
    assert pair.healed(key) == ["5"]
    assert not has_ttl_history(pair.b.replica.rows.get(owner))
    return pair


def test_an_old_row_expires_and_is_collected(owner, key):
    pair = pair_with_old_row(owner, key)
    pair.advance(TTL_MS)
    assert pair.healed(key) == [None]
    pair.advance(GC_MS)
    assert not any(node.replica.rows.get(row) for node in pair.nodes for row in (owner, key))


def test_a_renewal_starts_a_history_and_counts_even_if_it_arrives_late(owner, key):
    pair = pair_with_old_row(owner, key)
    pair.cut()
    pair.add(pair.a, key, ttl_ms=LONG_MS)
    pair.advance(TTL_MS)
    assert pair.read(pair.b, key) is None
    assert pair.healed(key) == ["6"]
    assert has_ttl_history(pair.b.replica.rows.get(owner))


def test_a_new_ttl_does_not_revive_an_expired_old_row(owner, key):
    pair = pair_with_old_row(owner, key)
    pair.advance(TTL_MS)
    pair.add(pair.a, key, ttl_ms=LONG_MS)
    assert pair.healed(key) == ["1"]


def test_an_expiry_recorded_in_the_old_format_is_final(owner, key):
    pair = pair_with_old_row(owner, key)
    pair.cut()
    pair.change(pair.a, Touch(owner, pair.wall_ms(pair.a) + LONG_MS))
    pair.advance(TTL_MS)
    add_in_old_format(pair, pair.b, Increment(key, 1), owner, LONG_MS)
    assert pair.healed(key) == ["1"]
