"""Strangers: nodes that were refused, because they belong to another cluster.

A seed may advertise another address than the one at which it was reached. Then its first Hello shows a
stranger, and the next ones do not. So the log names only who is still one after ``STRANGE_MS``.
"""

from collections.abc import Collection
from dataclasses import dataclass
from shlex import quote

from kvgossip.model.ids import Address
from kvgossip.node.interface.effect_queue import EffectQueue
from kvgossip.node.membership.seed_discovery import SeedSearch

REMEMBERED_MAX = 256
STRANGE_MS = 5_000


@dataclass(slots=True)
class _Stranger:
    """Who was refused."""

    cluster: bytes
    logs_ms: int | None
    """When the log is to name it; None if it has."""


class ForeignNodes:
    """Those who were refused last, by the address that they advertise."""

    def __init__(self, journal: EffectQueue, search: SeedSearch, *, name: str) -> None:
        """``name``: that of this node's cluster."""
        self._journal = journal
        self._search = search
        self._name = name
        self._found: dict[Address, _Stranger] = {}

    @property
    def addresses(self) -> Collection[Address]:
        """Where those who were refused last are."""
        return self._found.keys()

    def is_at(self, address: Address) -> bool:
        """True if the node that was reached at ``address`` was refused last."""
        return any(self._search.is_among(stranger, (address,)) for stranger in self._found)

    def note(self, sender: Address, cluster: bytes, now_ms: int) -> None:
        """The node at ``sender``, which belongs to ``cluster``, is refused."""
        self._journal.count("strangers_met")
        known = self._found.get(sender)
        if known is None or known.cluster != cluster:
            self._found[sender] = _Stranger(cluster, now_ms + STRANGE_MS)
        if len(self._found) > REMEMBERED_MAX:
            del self._found[next(iter(self._found))]

    def forget(self, sender: Address) -> None:
        """The node at ``sender`` belongs to this cluster."""
        self._found.pop(sender, None)

    def handle_timer(self, now_ms: int) -> None:
        """Name those in the log who have stayed strangers."""
        for sender, stranger in self._found.items():
            if stranger.logs_ms is not None and now_ms >= stranger.logs_ms:
                stranger.logs_ms = None
                self._log(sender)

    def next_deadline_ms(self) -> int | None:
        waiting = [stranger.logs_ms for stranger in self._found.values() if stranger.logs_ms is not None]
        return min(waiting, default=None)

    def check_invariants(self) -> None:
        assert len(self._found) <= REMEMBERED_MAX

    def _log(self, sender: Address) -> None:
        is_seed = self._search.leads_to(sender)
        why = "seeds only add new nodes to a cluster" if is_seed else "no merge of the two was requested"
        reason = (
            f"it belongs to another cluster that is also called {self._name}, and {why}; if they belong"
            f" together, run kvgossip join {quote(sender)}"
        )
        self._journal.log("cluster-differs", peer=sender, reason=reason)
