"""Saves bandwidth after an outage, by keeping anti-entropy from sending entries that are already under way.

An *exchange* is one anti-entropy session, which repairs both its initiator and its responder. Suppose that
node C returns and differs from its peers A and B. It could get the same entries twice in two ways:

* From two exchanges. While C is receiving from A, its repair with B therefore waits. The exception is that B
  may start a full-speed exchange while the one that C opened with A is slowed by a bandwidth limit.
* From an exchange and from A's *replication log*, the queue of recent writes that A resends to a returning
  peer. While that log is delivering what C lacks, A postpones exchanges with C.
"""

from collections.abc import Callable

from kvgossip.model.ids import Address
from kvgossip.node.replication.repair_limits import RepairLimits
from kvgossip.protocol.anti_entropy.responder import ExchangeResponder
from kvgossip.protocol.anti_entropy.scheduler import ExchangeScheduler
from kvgossip.store.interface import Store


class TransferArbiter:
    """Decides which exchange may transfer entries."""

    def __init__(
        self,
        scheduler: ExchangeScheduler,
        responder: ExchangeResponder,
        *,
        store: Store,
        limits: RepairLimits,
        read_local_address: Callable[[], Address],
        is_delivering: Callable[[Address, int, int], bool],
    ) -> None:
        """``is_delivering(peer, missing_count, now_ms)`` is True if the log is sending what a peer lacks."""
        self._scheduler = scheduler
        self._responder = responder
        self._store = store
        self._limits = limits
        self._read_local_address = read_local_address
        self._is_delivering = is_delivering

    def may_start_repair(self, peer: Address, peer_row_count: int, now_ms: int) -> bool:
        """Return True if an exchange that this node opened, and ``peer`` accepted, may transfer entries."""
        if self._responder.sessions.is_receiving(now_ms):
            return False  # an exchange that a peer opened is already delivering entries here
        return not self.is_log_delivering_to(peer, peer_row_count, now_ms)

    def may_receive_as_responder(self, sender: Address) -> bool:
        """Return True if an exchange initiated by ``sender`` may deliver entries to this node."""
        exchange = self._scheduler.current  # the one that this node has opened
        if exchange is None or exchange.is_finished:
            return True
        if exchange.has_started:  # its peer has accepted it
            # A slow, bandwidth-limited exchange must not block repair from a peer without a limit.
            may_run_alongside = self._limits.is_limited(exchange.peer) and not self._limits.is_limited(sender)
            return not exchange.is_receiving or may_run_alongside
        # If two nodes open exchanges with each other at once, the one from the lower address wins.
        is_simultaneous_open = exchange.peer == sender
        return not is_simultaneous_open or sender < self._read_local_address()

    def is_log_delivering_to(self, peer: Address, peer_row_count: int, now_ms: int) -> bool:
        # A lower bound on the rows that the peer lacks. If the log has fewer to send, an exchange is needed.
        missing_count = self._store.tree.root.row_count - peer_row_count
        return self._is_delivering(peer, missing_count, now_ms)
