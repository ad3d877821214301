"""Decides whether an unreachable address deserves a warning.

The transport reports every such address as ``peer-unreachable``, with advice about firewalls and listeners.
When nodes are replaced, most of these failures are expected: the member has left or moved, or DNS still
caches a seed's former address. They are logged as ``peer-absent`` at INFO level instead.

The membership update that explains a failure may arrive shortly after it, so most warnings are delayed. When
the delay ends, the failure is classified again. The warning is dropped if the peer is reached in that time.

    The address belongs to                                      Warning
    a member that has left or was replaced                      never
    a member that stays alive and advertises a host name        after DNS_CACHE_S
    any other member                                            after GRACE_S
    no member and no seed                                       never
    a seed that has been reached before                         never
    a seed that responds at another of its addresses            never
    a seed that is dialed exactly as it is configured           immediately
    a seed's DNS record, while other peers are connected        after DNS_CACHE_S
    a seed's DNS record, while no peer is connected             after GRACE_S
"""

import asyncio
from collections.abc import Callable, Sequence
from dataclasses import dataclass
from enum import IntEnum, auto

from kvgossip.model.ids import Address
from kvgossip.node.interface.effects import Event
from kvgossip.node.interface.status import MemberStatus
from kvgossip.runtime.addresses.endpoint import Endpoint, EndpointError
from kvgossip.runtime.peering.join_status import JoinTracker

GRACE_S = 5.0
DNS_CACHE_S = 90.0
"""How long a stale DNS record is tolerated. Most clusters cache records for 30 seconds."""


class _Stage(IntEnum):
    JUST_FAILED = auto()
    GRACE_OVER = auto()
    DNS_CACHE_EXPIRED = auto()

    @property
    def age_s(self) -> float:
        """The time from the failure to this stage."""
        if self is _Stage.JUST_FAILED:
            return 0.0
        return GRACE_S if self is _Stage.GRACE_OVER else DNS_CACHE_S


@dataclass(frozen=True, slots=True)
class _Verdict:
    absent_reason: str | None = None
    """A harmless explanation, to be logged now as ``peer-absent``."""
    warn_at: _Stage | None = None
    """The stage from which the failure deserves a warning, if it ever does."""


class UnreachableLog:
    """Forwards transport events to ``write``, delaying or downgrading ``peer-unreachable``."""

    def __init__(
        self,
        write: Callable[[Event], None],
        join_tracker: JoinTracker,
        members: Callable[[], Sequence[MemberStatus]],
    ) -> None:
        self._write = write
        self._join_tracker = join_tracker
        self._members = members
        self._loop = asyncio.get_running_loop()
        self._timers: dict[Address, asyncio.TimerHandle] = {}
        self._is_closed = False

    def handle_event(self, event: Event) -> None:
        if event.name == "peer-unreachable":
            if not self._is_closed:
                self._handle_failure(event, _Stage.JUST_FAILED)
            return
        if event.name in ("peer-reached", "peer-refused", "peer-is-self"):
            self._cancel(Address(str(event.fields["peer"])))
        self._write(event)

    def close(self) -> None:
        """Suppress all further warnings, because a leaving node would miss the updates that explain them."""
        self._is_closed = True
        for address in list(self._timers):
            self._cancel(address)

    def _handle_failure(self, event: Event, stage: _Stage) -> None:
        """Log what is due at ``stage``. If a warning is due later, look at the failure again then."""
        address = Address(str(event.fields["peer"]))
        self._cancel(address)
        members = [status for status in self._members() if status.member.peer == address]
        if members:
            verdict = _classify_member(address, members, stage)
        else:
            verdict = self._classify_non_member(address, stage)

        if verdict.absent_reason is not None:
            self._write(Event("peer-absent", {"peer": address, "reason": verdict.absent_reason}))
        if verdict.warn_at is None:
            return
        if stage >= verdict.warn_at:
            self._write(event)
        else:
            delay_s = verdict.warn_at.age_s - stage.age_s
            self._timers[address] = self._loop.call_later(
                delay_s, self._handle_failure, event, verdict.warn_at
            )

    def _classify_non_member(self, address: Address, stage: _Stage) -> _Verdict:
        seed = self._join_tracker.seed_at(address)
        if seed is None:
            return _Verdict(absent_reason="no member or seed has this address any more")
        if self._join_tracker.was_reached(address):
            reason = f"the node that was reached there through the seed {seed} is gone or has moved"
            return _Verdict(absent_reason=reason)
        if seed == address:  # the address did not come from DNS
            return _Verdict(warn_at=_Stage.JUST_FAILED)
        if self._join_tracker.is_redundant(address):
            return _Verdict(absent_reason=f"the seed {seed} responds at another of its addresses")
        if stage is _Stage.GRACE_OVER and self._join_tracker.has_links:
            reason = f"no member has this address: DNS may still cache it for the seed {seed}"
            return _Verdict(absent_reason=reason, warn_at=_Stage.DNS_CACHE_EXPIRED)
        return _Verdict(warn_at=_Stage.GRACE_OVER)

    def _cancel(self, address: Address) -> None:
        timer = self._timers.pop(address, None)
        if timer is not None:
            timer.cancel()


def _classify_member(address: Address, members: Sequence[MemberStatus], stage: _Stage) -> _Verdict:
    """``members`` are all the current and former members that advertise ``address``."""
    if all(status.state == "left" or status.replaced_by is not None for status in members):
        verb = "has left" if members[0].state == "left" else "was replaced"
        return _Verdict(absent_reason=f"member {members[0].member.name} {verb}")
    is_alive = any(status.state == "alive" for status in members)
    if stage >= _Stage.GRACE_OVER and is_alive and _is_host_name(address):
        # Other nodes can reach it. This node may still resolve the name to its IP address before a restart.
        return _Verdict(warn_at=_Stage.DNS_CACHE_EXPIRED)
    return _Verdict(warn_at=_Stage.GRACE_OVER)


def _is_host_name(address: Address) -> bool:
    try:
        return not Endpoint.parse_remote(address).is_numeric
    except EndpointError:  # a peer may advertise a malformed address
        return False
