"""Decides how long an empty node waits for its seeds before it starts to serve alone.

An empty node cannot tell a new cluster from one whose seeds are slow. If it served too early, it would report
existing keys as missing. So ``bootstrap.py`` first allows ``DISCOVERY_MS`` for the seeds' Hellos
(handshakes), which say whether they hold data. This module extends that wait in two cases. If both apply, the
longer limit counts.

* A connection to a seed is still in progress. The node waits for up to ``CONNECT_MS_MAX``, unless it has rows
  of its own to serve (``has_own_data``).
* The operator has set ``--wait-for-seeds``, and a seed has not responded or all seeds point to this node
  itself. Either can be due to a stale DNS record, so the node waits for up to the given time. The setting is
  for brand-new nodes: it is ignored if the node has ever stored a write, even one that was deleted since.

The exceptions are for a node that has served alone and then restarted. Such a node looks for its seeds again,
but is not new.
"""

from collections.abc import Callable, Sequence
from enum import Enum, auto

from kvgossip.model.ids import Address
from kvgossip.node.interface.effect_queue import EffectQueue
from kvgossip.node.lifecycle.bootstrap_peers import BootstrapPeers, reports_complete
from kvgossip.node.membership.seed_discovery import SeedDiscovery
from kvgossip.protocol.swim.member_table import MemberTable

DISCOVERY_MS = 1_000
"""The initial wait for the seeds, before any extension.

It is also the time allowed for member records to arrive by gossip, and the interval between repeated Hellos.
"""
CONNECT_MS_MAX = 20_000
"""How long an empty node waits while it is connecting to a seed. Covers the DNS and connect timeouts."""


class _Phase(Enum):
    FIRST_ATTEMPT = auto()
    """The first ``DISCOVERY_MS``, in which a delay is normal."""
    RETRYING = auto()
    """The wait has been logged, and Hellos are being repeated."""


class SeedWait:
    """The wait of one node. ``started_ms`` is the time at which the initial wait began.

    At each ``next_check_ms``, the caller does the first of these that applies:

    1. If ``must_wait`` is False, start to serve.
    2. If ``has_timed_out``, call ``log_timeout`` and start to serve.
    3. Call ``retry_if_due``, and keep waiting.
    """

    def __init__(
        self,
        table: MemberTable,
        discovery: SeedDiscovery,
        peers: BootstrapPeers,
        effects: EffectQueue,
        *,
        send_hello: Callable[[Address], None],
        has_own_data: Callable[[], bool],
        wait_for_seeds_ms: int,
    ) -> None:
        self._members = table
        self._discovery = discovery
        self._peers = peers
        self._effects = effects
        self._send_hello = send_hello
        self._has_own_data = has_own_data
        """Returns True if this node already had rows before it met any peer."""
        self._wait_for_seeds_ms = 0 if discovery.has_ever_had_data else wait_for_seeds_ms
        """The duration given by ``--wait-for-seeds``, or 0 if it is unset or does not apply."""
        self._phase = _Phase.FIRST_ATTEMPT
        self._next_retry_ms = 0
        self.connecting_seeds: Sequence[Address] = ()
        """The seeds that may still respond: their DNS lookup is running, or a connection may yet succeed."""

    @property
    def is_requested_by_operator(self) -> bool:
        """True if ``--wait-for-seeds`` is set and applies to this node."""
        return self._wait_for_seeds_ms != 0

    def must_wait(self) -> bool:
        """Return True if this node cannot tell yet that its seeds hold no data."""
        if self._is_connecting():
            return True
        if not self.is_requested_by_operator:
            return False
        if self._has_remote_seeds():
            return bool(self._unresponsive_seeds())
        # The seeds lead only to this node, which may be a stale DNS result too.
        return not self._has_serving_peer_without_data()

    def has_timed_out(self, *, started_ms: int, now_ms: int) -> bool:
        return now_ms >= started_ms + self._timeout_ms()

    def next_check_ms(self, *, started_ms: int) -> int:
        if self._phase is _Phase.FIRST_ATTEMPT:
            return started_ms + DISCOVERY_MS
        return min(self._next_retry_ms, started_ms + self._timeout_ms())

    def retry_if_due(self, now_ms: int) -> None:
        """Send a Hello to the unresponsive seeds every ``DISCOVERY_MS``. The first call logs the wait."""
        if self._phase is _Phase.FIRST_ATTEMPT:
            self._phase = _Phase.RETRYING
            self._log_waiting()
        elif now_ms < self._next_retry_ms:
            return
        self._next_retry_ms = now_ms + DISCOVERY_MS
        for seed in self._unresponsive_seeds():
            self._send_hello(seed)

    def _timeout_ms(self) -> int:
        """Return the length of the extended wait from ``started_ms``, or 0 if no extension applies."""
        if self._is_connecting():
            return max(self._wait_for_seeds_ms, CONNECT_MS_MAX)
        return self._wait_for_seeds_ms

    def _has_remote_seeds(self) -> bool:
        own_address = self._members.local_member.peer
        return bool(self._discovery.seeds_other_than({own_address}))

    def _has_serving_peer_without_data(self) -> bool:
        """Return True if a peer has finished its own wait and is empty, so that there is nothing to copy."""
        # ``reports_complete`` means that the peer's gossiped state shows no bootstrap in progress.
        serving_peers = (peer for peer in self._members.live() if reports_complete(peer))
        return any(self._peers.is_known_empty(peer) for peer in serving_peers)

    def _is_connecting(self) -> bool:
        """Return True if this node has no rows of its own, and a seed is still being connected to."""
        return not self._has_own_data() and bool(self._unresponsive_among(self.connecting_seeds))

    def _unresponsive_seeds(self) -> list[Address]:
        return self._unresponsive_among(self._discovery.seeds)

    def _unresponsive_among(self, seeds: Sequence[Address]) -> list[Address]:
        """Return the seeds from which no Hello has arrived, except those that lead to this node itself."""
        own_address = self._members.local_member.peer
        return self._discovery.other_than(seeds, {own_address, *self._peers.hellos})

    # -- log messages

    def log_timeout(self) -> None:
        cause, timeout = self._describe_cause(), self._describe_timeout()
        reason = f"{cause} within {timeout}: this node is now serving, but may lack data; check --seeds"
        self._effects.log("seeds-silent", reason=reason)

    def _log_waiting(self) -> None:
        cause, timeout = self._describe_cause(), self._describe_timeout()
        reason = f"{cause}: this node is empty, and stays unready for up to {timeout}"
        self._effects.log("waiting-for-seeds", reason=reason)

    def _describe_cause(self) -> str:
        unresponsive = self._unresponsive_seeds() or self._unresponsive_among(self.connecting_seeds)
        if not unresponsive:
            return "all seeds point to this node"
        return f"no response from {', '.join(unresponsive[:3])}"

    def _describe_timeout(self) -> str:
        timeout_ms = self._timeout_ms()
        setting = (
            "--wait-for-seeds" if timeout_ms == self._wait_for_seeds_ms else "--wait-for-seeds raises it"
        )
        return f"{timeout_ms / 1_000:g} s ({setting})"
