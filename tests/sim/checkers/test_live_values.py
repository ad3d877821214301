"""``LiveValuesStay`` reports the removal of a row, unless its value has expired or was deleted."""

import pytest

from kvgossip.model.causality.hlc import Timestamp
from kvgossip.model.crdt.lww_register import LwwRegister
from kvgossip.model.crdt.mv_register import MvRegister, Sibling
from kvgossip.model.crdt.value import Value
from kvgossip.model.digest import key_hash
from kvgossip.model.ids import Key
from kvgossip.store.interface import CommitBatch, RowChange
from tests.sim.scripted_history import KV, MV, ScriptedHistory, dot, kv, mv, seen
from tests.simulation.checkers.deletes import LiveValuesStay
from tests.simulation.world.checker import Violation

A1, B1 = dot(1, 1), dot(2, 1)
NOW_MS = 1_000

pytestmark = pytest.mark.parametrize("key", [KV, MV], ids=["kv", "mv"])


def history_with_value(key: Key, expires_ms: int) -> ScriptedHistory:
    script = ScriptedHistory(LiveValuesStay)
    script.history.wall_ms = lambda: NOW_MS
    write = (A1, Timestamp(1), Value(b"a", expires_ms=expires_ms))
    row = LwwRegister(*write) if key == KV else MvRegister(seen(A1), (Sibling(*write),))
    script.persist(1, {key: row}, A1)
    return script


def remove(script: ScriptedHistory, node: str, key: Key) -> None:
    batch = CommitBatch()
    old_digest = script.oracle.disks[node].row_digests[key]
    batch.changes.append(RowChange(key, key_hash(0, key), None, None, old_digest))
    script.checker.on_durable(script.oracle.apply(node, batch))


@pytest.mark.parametrize("expires_ms", [0, NOW_MS + 1], ids=["no TTL", "unexpired"])
def test_removing_a_live_value_is_a_violation(key: Key, expires_ms: int) -> None:
    with pytest.raises(Violation, match="nothing had deleted"):
        remove(history_with_value(key, expires_ms), "n1", key)


def test_expired_value_may_be_removed(key: Key) -> None:
    remove(history_with_value(key, NOW_MS), "n1", key)


def test_unexpired_value_may_be_removed_after_its_delete_was_collected(key: Key) -> None:
    script = history_with_value(key, NOW_MS + 1)
    tombstone = kv(B1, 2, None) if key == KV else mv([A1, B1], (B1, None))
    script.persist(2, {key: tombstone}, A1, B1)
    remove(script, "n2", key)
    remove(script, "n1", key)


def test_unexpired_value_may_become_a_tombstone_only_after_its_delete_was_collected(key: Key) -> None:
    recreated = kv(A1, 1, None) if key == KV else mv([A1], (A1, None))
    with pytest.raises(Violation, match="for expired"):
        history_with_value(key, NOW_MS + 1).persist(2, {key: recreated}, A1)
    script = history_with_value(key, NOW_MS + 1)
    script.persist(2, {key: kv(B1, 2, None) if key == KV else mv([A1, B1], (B1, None))}, A1, B1)
    remove(script, "n2", key)
    script.persist(2, {key: recreated})
