"""Strangers: nodes that were refused, because they belong to another cluster.

A seed may advertise another address than the one at which it was reached. Then its first Hello shows a
stranger, and the next ones do not. So the log names only who is still one after ``STRANGE_MS``.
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
    """Who was refused."""

    cluster: bytes
    log_at_ms: int | None
    """When the log is to name it; None if it has."""


class ForeignNodes:
    """Those who were refused last, by the address that they advertise."""

    def __init__(self, effects: EffectQueue, seed_discovery: SeedDiscovery, *, cluster_name: str) -> None:
        """``name``: that of this node's cluster."""
        self._effects = effects
        self._seed_discovery = seed_discovery
        self._cluster_name = cluster_name
        self._nodes: dict[Address, _ForeignNode] = {}

    @property
    def addresses(self) -> Collection[Address]:
        """Where those who were refused last are."""
        return self._nodes.keys()

    def is_at(self, address: Address) -> bool:
        """True if the node that was reached at ``address`` was refused last."""
        return any(self._seed_discovery.is_reached_via(advertised, (address,)) for advertised in self._nodes)

    def record(self, sender: Address, cluster: bytes, now_ms: int) -> None:
        """The node at ``sender``, which belongs to ``cluster``, is refused."""
        self._effects.count("strangers_met")
        known = self._nodes.get(sender)
        if known is None or known.cluster != cluster:
            self._nodes[sender] = _ForeignNode(cluster, now_ms + LOG_DELAY_MS)
        if len(self._nodes) > REMEMBERED_MAX:
            del self._nodes[next(iter(self._nodes))]

    def remove(self, sender: Address) -> None:
        """The node at ``sender`` belongs to this cluster."""
        self._nodes.pop(sender, None)

    def handle_timer(self, now_ms: int) -> None:
        """Name those in the log who have stayed strangers."""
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
        is_seed = self._seed_discovery.leads_to(sender)
        explanation = (
            "seeds only add new nodes to a cluster" if is_seed else "no merge of the two was requested"
        )
        reason = (
            f"it belongs to another cluster that is also called {self._cluster_name}, and {explanation}; if they belong"
            f" together, run kvgossip join {quote(sender)}"
        )
        self._effects.log("cluster-differs", peer=sender, reason=reason)
