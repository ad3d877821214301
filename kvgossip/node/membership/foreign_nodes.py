"""Tracks and logs the nodes that were rejected because they belong to another cluster.

A node is logged only if it is still foreign after ``LOG_DELAY_MS``, because a rejection can be temporary. For
example, a seed may advertise a different address from the one that was dialed. Until this node has matched
the two, it does not recognize the seed, and rejects its Hello (handshake message). A later Hello is accepted.
"""

from collections.abc import Collection
from dataclasses import dataclass
from shlex import quote

from kvgossip.model.ids import Address
from kvgossip.node.interface.effect_queue import EffectQueue
from kvgossip.node.membership.seed_discovery import SeedDiscovery

REMEMBERED_MAX = 256
LOG_DELAY_MS = 5_000


@dataclass(slots=True)
class _ForeignNode:
    cluster: bytes
    log_at_ms: int | None
    """When to log the node, or None if it has been logged."""


class ForeignNodes:
    """The most recently rejected nodes, by advertised address."""

    def __init__(self, effects: EffectQueue, seed_discovery: SeedDiscovery, *, cluster_name: str) -> None:
        self._effects = effects
        self._seed_discovery = seed_discovery
        self._cluster_name = cluster_name
        self._nodes: dict[Address, _ForeignNode] = {}

    @property
    def addresses(self) -> Collection[Address]:
        return self._nodes.keys()

    def is_at(self, address: Address) -> bool:
        """Return True if dialing ``address`` leads to a node whose last Hello was rejected."""
        return any(self._seed_discovery.is_among(advertised, (address,)) for advertised in self._nodes)

    def record(self, sender: Address, cluster: bytes, now_ms: int) -> None:
        """Record that the node at ``sender`` was rejected because it belongs to ``cluster``."""
        self._effects.count("strangers_met")
        known = self._nodes.get(sender)
        if known is None or known.cluster != cluster:
            self._nodes[sender] = _ForeignNode(cluster, now_ms + LOG_DELAY_MS)
        if len(self._nodes) > REMEMBERED_MAX:
            del self._nodes[next(iter(self._nodes))]

    def remove(self, sender: Address) -> None:
        """Stop tracking ``sender``, which has turned out to belong to this cluster."""
        self._nodes.pop(sender, None)

    def handle_timer(self, now_ms: int) -> None:
        """Log the nodes that are still foreign after ``LOG_DELAY_MS``."""
        for sender, node in self._nodes.items():
            if node.log_at_ms is not None and now_ms >= node.log_at_ms:
                node.log_at_ms = None
                self._log(sender)

    def next_deadline_ms(self) -> int | None:
        deadlines_ms = [node.log_at_ms for node in self._nodes.values() if node.log_at_ms is not None]
        return min(deadlines_ms, default=None)

    def check_invariants(self) -> None:
        assert len(self._nodes) <= REMEMBERED_MAX

    def _log(self, sender: Address) -> None:
        is_seed = self._seed_discovery.is_seed(sender)
        explanation = (
            "seeds only add new nodes to a cluster" if is_seed else "no merge of the two was requested"
        )
        reason = (
            f"it belongs to another cluster that is also called {self._cluster_name}, and {explanation};"
            f" if they belong together, run kvgossip join {quote(sender)}"
        )
        self._effects.log("cluster-differs", peer=sender, reason=reason)
