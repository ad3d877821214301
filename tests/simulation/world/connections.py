"""The connections of a cluster, opened on demand and closed when either process ends.

As with TCP, both replicas get ``handle_connected`` when a connection opens. If a peer is unreachable, the
sender gets one ``handle_send_failed``, which stands for all pending frames and closes the connection. When
the same two processes connect again, both also get ``handle_reconnected``.

As in ``runtime/transport/link_opener.py``, a node has one connection for each advertised address. A second
process with that address displaces the first, which is then refused for as long as the new connection lasts.
"""

from collections.abc import Callable
from dataclasses import dataclass
from functools import partial

from kvgossip.lab.sim.scheduler import MS, SECOND, Scheduler
from kvgossip.model.ids import Address
from tests.simulation.world.node import Input, SimNode

CONNECT_TIMEOUT_US = 1 * SECOND
"""Shorter than in the runtime, so that a partition of some seconds causes more failures."""
REFUSED_US = 1 * MS
"""How long it takes to learn that no process listens."""

_Pair = tuple[str, str]


@dataclass(slots=True)
class _Holder:
    """The process to which a node is connected under one advertised address."""

    peer: SimNode
    displaced: tuple[SimNode, int] | None
    """The process whose connection this one has replaced, as a node and its start count."""
    refusals_us: tuple[int, int] = (0, 0)
    """When that process was first and last refused, or zeros."""


class Connections:
    def __init__(
        self,
        scheduler: Scheduler,
        *,
        feed: Callable[[SimNode, Input], None],
        log: Callable[[SimNode, str], None],
        reports_reconnections: Callable[[], bool],
    ) -> None:
        self._scheduler = scheduler
        self._feed = feed
        self._log = log
        self._reports_reconnections = reports_reconnections
        self._open: dict[_Pair, tuple[int, int]] = {}
        """Maps each sorted pair of node names to their start counts when the connection opened."""
        self._lost: dict[_Pair, tuple[int, int]] = {}
        """Likewise for the connections that have failed, and have not been replaced."""
        self._failing: dict[tuple[str, Address], bool] = {}
        """(from, to) of links whose failure will be reported soon, and whether that is still due.

        It is not if the other end has noticed the failure first, and has reconnected.
        """
        self._holders: dict[tuple[str, Address], _Holder] = {}

    def is_open(self, first: SimNode, second: SimNode) -> bool:
        pair, start_counts = _connection_id(first, second)
        return self._open.get(pair) == start_counts

    def peer_at(self, node: SimNode, address: Address) -> SimNode | None:
        """Return the running peer that advertises ``address`` and is connected to ``node``, if any."""
        holder = self._holders.get((node.name, address))
        if holder is None or not holder.peer.is_up or holder.peer.advertised != address:
            return None
        return holder.peer if self.is_open(node, holder.peer) else None

    def refused_us(self, node: SimNode) -> int:
        """Return the longest span of the refusals at ``node``, among those that are still going on."""
        spans = [each.refusals_us for (name, _), each in self._holders.items() if name == node.name]
        recent_us = self._scheduler.now_us - 2 * SECOND
        return max((last_us - first_us for first_us, last_us in spans if last_us > recent_us), default=0)

    def open(self, sender: SimNode, receiver: SimNode) -> bool:
        """Connect two nodes. Return False if either has given the other's address to a different process."""
        if self.peer_at(sender, receiver.advertised) not in (None, receiver):
            return False  # only a frame that was already in flight gets here
        if self._is_displaced(sender, at=receiver):
            self._refuse_displaced(sender, receiver)
            return False
        self._give_address(sender, at=receiver)
        self._give_address(receiver, at=sender)
        pair, start_counts = _connection_id(sender, receiver)
        self._open[pair] = start_counts
        self._log(receiver, f"connected with {sender.name}")
        self._feed(sender, lambda replica, now: replica.handle_connected(receiver.advertised, now))
        self._feed(receiver, lambda replica, now: replica.handle_connected(sender.advertised, now))
        if self._lost.pop(pair, None) == start_counts and self._reports_reconnections():
            self._log(receiver, f"reconnected with {sender.name}")
            links = {(sender.name, receiver.advertised), (receiver.name, sender.advertised)}
            for link in links & self._failing.keys():
                self._failing[link] = False
            self._feed(sender, lambda replica, now: replica.handle_reconnected(receiver.advertised, now))
            self._feed(receiver, lambda replica, now: replica.handle_reconnected(sender.advertised, now))
        return True

    def was_lost(self, first: SimNode, second: SimNode) -> bool:
        """Return True if the connection between these two processes has failed, and has not been replaced."""
        pair, start_counts = _connection_id(first, second)
        return self._lost.get(pair) == start_counts

    def refuse(self, sender: SimNode, address: Address, receiver: SimNode | None) -> None:
        """Report soon that nothing listens at ``address``. ``receiver`` is the node that has it, if any."""
        self._fail_later(sender, address, receiver, REFUSED_US)

    def time_out(self, sender: SimNode, receiver: SimNode) -> None:
        self._fail_later(sender, receiver.advertised, receiver, CONNECT_TIMEOUT_US)

    def _is_displaced(self, peer: SimNode, *, at: SimNode) -> bool:
        if self.peer_at(at, peer.advertised) is None:
            return False
        return self._holders[at.name, peer.advertised].displaced == (peer, peer.start_count)

    def _refuse_displaced(self, sender: SimNode, receiver: SimNode) -> None:
        holder, now_us = self._holders[receiver.name, sender.advertised], self._scheduler.now_us
        holder.refusals_us = (holder.refusals_us[0] or now_us, now_us)
        self._log(receiver, f"refuses {sender.name}, because {holder.peer.name} has its address")
        address, source = sender.advertised, sender.address.rpartition(":")[0]
        self._feed(receiver, lambda replica, now: replica.handle_address_refused(address, source, now))
        self.refuse(sender, receiver.advertised, receiver)

    def _give_address(self, peer: SimNode, *, at: SimNode) -> None:
        previous, displaced = self.peer_at(at, peer.advertised), None
        if previous is not None and previous is not peer:
            del self._open[_connection_id(at, previous)[0]]
            displaced = (previous, previous.start_count)
        self._holders[at.name, peer.advertised] = _Holder(peer, displaced)

    def _fail_later(self, sender: SimNode, address: Address, receiver: SimNode | None, delay_us: int) -> None:
        link = (sender.name, address)
        if link not in self._failing:
            self._scheduler.after(delay_us, partial(self._fail, sender, address, receiver))
        self._failing[link] = True

    def _fail(self, sender: SimNode, address: Address, receiver: SimNode | None) -> None:
        if not self._failing.pop((sender.name, address)):
            return  # the reconnection has already told the sender that its frames were lost
        if receiver is not None and receiver.advertised == address:
            pair, _ = _connection_id(sender, receiver)
            if pair in self._open:
                self._lost[pair] = self._open.pop(pair)
        self._log(sender, f"cannot send to {address if receiver is None else receiver.name}")
        self._feed(sender, lambda replica, now: replica.handle_send_failed(address, now))


def _connection_id(first: SimNode, second: SimNode) -> tuple[_Pair, tuple[int, int]]:
    """Return the sorted names and their start counts, so that a restart invalidates the connection."""
    if first.name < second.name:
        return (first.name, second.name), (first.start_count, second.start_count)
    return (second.name, first.name), (second.start_count, first.start_count)
