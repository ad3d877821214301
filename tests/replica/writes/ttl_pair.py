"""Two nodes that set conflicting TTLs on a counter or a map."""

from dataclasses import replace

from kvgossip.model.crdt.entry import has_ttl_history
from kvgossip.model.crdt.expiry import Expiry
from kvgossip.model.encoding.entries import encode_entry
from kvgossip.model.ids import Kind, make_collection_key, make_element_key
from kvgossip.replica.writes.operations import Increment, Touch
from tests.replica.manual_replica import kv
from tests.simulation.datatypes.cluster import ThreeNodeCluster

COUNTER = kv("counter")
MAP = make_collection_key(Kind.MAP, b"map")
X, Y, Z = (make_element_key(MAP, name) for name in (b"x", b"y", b"z"))
SHORT_MS, LONG_MS = 4_000, 999_000
GC_MS = 90_000


class TtlPair(ThreeNodeCluster):
    def __init__(self, skew_ms=0):
        super().__init__(1, skews_ms=(0, skew_ms))
        self.a, self.b = self.nodes

    def cut(self):
        self.heal()
        self.isolated = frozenset([self.b])

    def add(self, node, key, amount=1, *, ttl_ms=None):
        """Increment, and then set the TTL of the counter or map. A ``ttl_ms`` of 0 clears it."""
        self.change(node, Increment(key, amount))
        if ttl_ms is not None:
            expires_ms = self.wall_ms(node) + ttl_ms if ttl_ms else 0
            self.change(node, Touch(COUNTER if key == COUNTER else MAP, expires_ms))
        self.advance(10)

    def healed(self, *keys):
        self.heal()
        return [self.read_text(self.b, key) for key in keys]

    def steps(self, watch):
        return list(iter(lambda: watch.take(self.now(self.b)), None))

    def watch(self, target, token=None):
        return self.b.replica.watch(target, lambda: None, token=token, reset_reason="", now=self.now(self.b))


def stage_in_old_format(replica, owner):
    """Replace the row of a counter, set or map with one in which past expiries are permanent deletes."""
    group_commit = replica.group_commit
    _, row = group_commit.find_entry(owner, {})
    ttl = row.expiry
    old = replace(
        row, expiry=Expiry(ttl.dot, ttl.timestamp, ttl.at_ms, permanent_cutoff=ttl.previously_emptied_at)
    )
    assert not has_ttl_history(old)
    summary = group_commit.summary_of(owner, row, group_commit.digest_of(owner, encode_entry(row)))
    group_commit.stage_entry(
        owner, old, encode_entry(old), replaced=summary, source=None, is_local_write=True
    )
