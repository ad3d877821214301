"""After random writes, a snapshot, more writes and a revert, each key reads as in the snapshot or is named.

A key may be named only for a reason that the test can confirm, so a revert cannot pass by giving up.
"""

from collections import Counter
from random import Random

import pytest

from kvgossip.model.crdt.value import Value
from kvgossip.model.ids import Kind, collection_of, make_collection_key, make_element_key
from kvgossip.replica.history.backfill import HistoryBackfill
from kvgossip.replica.history.recorder import HistoryRecorder
from kvgossip.replica.reads.view import read_view
from kvgossip.replica.writes.operations import DropCollection, Increment, Touch, Write
from tests.replica.history.recorded import apply, set_policy
from tests.replica.manual_replica import ManualReplica, kv, mv, run
from tests.service.history.manual_revert import FAST_GC, GC_MS, revert_all

SEEDS = range(20)
REGISTERS = [*(kv(f"k{number}") for number in range(5)), mv("m0"), mv("m1")]
COUNTERS = REGISTERS[:2]
ELEMENTS = [make_element_key(make_collection_key(kind, b"c"), b"e") for kind in (Kind.SET, Kind.MAP)]
DELETED_MEMBER = make_element_key(make_collection_key(Kind.SET, b"deleted"), b"e")
"""It is deleted right after the snapshot and then left alone, so GC often removes its whole set."""
TTLS_MS = (0, 0, 0, 1_000, 3_000, 3_000, 30_000, 600_000)
PAUSES_MS = (1, 1, 1, 1, 50, 700, 700, 2_000)


class Scenario:
    """One seeded run on one or two nodes."""

    def __init__(self, seed):
        self.rng = Random(seed)
        node_count = self.rng.choice((1, 1, 2))
        self.nodes = [ManualReplica(f"n{i}", seeds=["n0"] * i, tuning=FAST_GC) for i in range(node_count)]
        self.versions_max = self.rng.choice((4, 12, 100))
        self.change_counts = Counter()
        """The changes of each key. A burst of identical PUTs counts as one."""
        self.incremented = set()
        self.ambiguous = set()
        """The keys whose records may be inconclusive, because they were written without a policy."""
        run(self.nodes, 3_000)

    def read(self):
        node = self.nodes[0]
        return {
            key: read_view(node.replica.rows, key, lambda: node.now.wall_ms).values
            for key in REGISTERS + ELEMENTS
        }

    def set_policies(self, *, is_partitioned=False, **limits):
        for prefix in (b"\1", b"\2"):
            set_policy(self.nodes[0], prefix, **limits)
        run(self.nodes, 500, partitioned=self.nodes if is_partitioned else ())

    def overwrite_unrecorded(self):
        """Overwrite the values on the node that lacks the policy, so that only a merge can save them."""
        node = self.nodes[1]
        for key in REGISTERS:
            view = read_view(node.replica.rows, key, lambda: node.now.wall_ms)
            if view.values:
                apply(node, Write(key, Value(b"unrecorded"), view.context))
                if key[0] == Kind.MV and len(view.entry.siblings) > 1:
                    self.ambiguous.add(key)  # late records do not show that the siblings were concurrent
                self.change_counts[key] += 1
        run(self.nodes, GC_MS)

    def change_some_ttls(self):
        """Touch several keys. Random writes alone rarely touch one both before and after the snapshot."""
        node = self.nodes[0]
        for key in REGISTERS:
            if key[0] == Kind.KV and self.rng.random() < 0.4:
                apply(node, Touch(key, self.rng.choice((0, node.now.wall_ms + max(TTLS_MS)))))
                self.change_counts[key] += 1
        run(self.nodes, 300)

    def write_randomly(self, count_max):
        for _ in range(self.rng.randrange(count_max)):
            key = self.rng.choice(REGISTERS + ELEMENTS)
            for _ in range(self.rng.choice((1, 1, 3))):
                self._change(self.rng.choice(self.nodes), key)
                run(self.nodes, 300 * (len(self.nodes) - 1))  # replication
                run(self.nodes, GC_MS if self.rng.random() < 0.03 else self.rng.choice(PAUSES_MS))

    def _change(self, node, key):
        rng = self.rng
        ttl_ms = rng.choice(TTLS_MS)
        expires_ms = node.now.wall_ms + ttl_ms if ttl_ms else 0
        action = rng.choice(("put", "put", "burst", "delete", "touch", "touch", "increment", "increment"))
        self.change_counts[key] += 1
        if action == "increment" and (key in COUNTERS or key[0] == Kind.MAP):
            apply(node, Increment(key, rng.choice((1, -1)), expires_ms))
            self.incremented.add(key)
        elif action == "touch" and key[0] != Kind.MV:
            apply(node, Touch(collection_of(key) if key in ELEMENTS else key, expires_ms))
        elif action == "delete":
            if key in ELEMENTS:
                apply(node, DropCollection(collection_of(key)))
            apply(node, Write(key, None))
        else:
            body = b"" if key[0] == Kind.SET else rng.choice((b"1", b"2", b"text"))
            value = Value(body, rng.choice(("", "", "a/b")), expires_ms)
            is_blind = rng.random() < 0.3  # adds a sibling to an mv key
            for _ in range(14 if action == "burst" else 1):
                context = (
                    None if is_blind else read_view(node.replica.rows, key, lambda: node.now.wall_ms).context
                )
                apply(node, Write(key, value, context))


def check_seed(seed):
    """Run one scenario, and return the actions of its reverts."""
    scenario = Scenario(seed)
    nodes = scenario.nodes
    nodes[0].write(DELETED_MEMBER, b"")
    had_earlier_policy = scenario.rng.random() < 0.4
    if had_earlier_policy:  # its records are still there, but may be outdated
        scenario.set_policies()
        scenario.write_randomly(16)
        scenario.set_policies(keep_ms=0)
    recorded_counts = scenario.change_counts.copy()
    scenario.write_randomly(12)  # these values are older than the policy
    scenario.ambiguous = {
        key for key, count in recorded_counts.items() if scenario.change_counts[key] > count
    }
    run(nodes, scenario.rng.choice((1, GC_MS)))
    misses_policy = len(nodes) > 1 and scenario.rng.random() < 0.5
    scenario.set_policies(versions=scenario.versions_max, is_partitioned=misses_policy)
    if not misses_policy:
        scenario.write_randomly(16)
        scenario.change_some_ttls()
    snapshot, at_ms = scenario.read(), nodes[0].now.wall_ms
    run(nodes, 2, partitioned=nodes if misses_policy else ())
    scenario.incremented.clear()
    if misses_policy:
        scenario.overwrite_unrecorded()
    nodes[0].write(DELETED_MEMBER, None)
    scenario.change_some_ttls()
    scenario.write_randomly(16)
    run(nodes, scenario.rng.choice((1, GC_MS)))
    if scenario.rng.random() < 0.5:  # a higher limit hides that versions were trimmed
        scenario.set_policies(versions=1_000)

    kv_actions, named = revert_all(nodes[0], at_ms)
    mv_actions, _ = revert_all(nodes[0], at_ms, Kind.MV)
    assert {key for key, action in mv_actions.items() if action != "expired"} <= named
    assert collection_of(DELETED_MEMBER) in named, f"seed {seed}: the deleted set is not named"
    actions = kv_actions | mv_actions
    for key, values in scenario.read().items():
        action, then = actions.get(key), snapshot[key]
        unexpired = [value for value in then if not value.is_expired(nodes[0].now.wall_ms)]
        context = f"seed {seed}: {key!r} was {then}, and is {values} after {action}"
        if key in ELEMENTS:
            assert values == unexpired or collection_of(key) in named, context
        elif action == "incremented":
            assert key in scenario.incremented, context
        elif action == "not-reached":
            may_be_trimmed = scenario.change_counts[key] >= scenario.versions_max
            assert may_be_trimmed or key in scenario.ambiguous, context
        elif action == "expired":
            assert not unexpired, context
            assert then or not values, context
        else:
            assert all(any(is_restored(new, old) for new in values) for old in unexpired), context
            assert all(any(is_restored(new, old) for old in then) for new in values), context
    return actions.values()


def is_restored(new, old):
    """True if the values are equal, apart from a renewal of the TTL, which a revert keeps."""
    return new.subsumes(old) and bool(new.expires_ms) == bool(old.expires_ms)


def check_all_seeds():
    return {action for seed in SEEDS for action in check_seed(seed)}


@pytest.mark.slow
def test_a_revert_restores_or_names_every_key():
    assert check_all_seeds() == {"restore", "delete", "expired", "incremented", "not-reached"}


@pytest.mark.slow
@pytest.mark.parametrize(
    ("owner", "method"),
    [
        (HistoryRecorder, "_record_touch"),
        (HistoryRecorder, "_find_repeated"),
        (HistoryBackfill, "on_replaced"),
        (HistoryBackfill, "_mark_changed"),
    ],
)
def test_the_property_catches_a_mutant_that_omits_one_step(monkeypatch, owner, method):
    monkeypatch.setattr(owner, method, lambda *_: None)
    with pytest.raises(AssertionError, match="seed"):
        check_all_seeds()
