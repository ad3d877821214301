"""Decides whether an unreachable address deserves a warning.

The transport reports every such address as ``peer-unreachable``, with advice about firewalls and listeners.
When nodes are replaced, most of these failures are expected: the member has left or moved, or DNS still
caches a seed's former address. They are logged as ``peer-absent`` at INFO level instead.

The membership update that explains a failure may arrive shortly after it. The warning is therefore delayed by
``GRACE_S``, and dropped if the peer is reached in that time. Only a seed that is configured by address and
has never responded is reported immediately.

The delay is ``DNS_CACHE_S`` if a stale DNS record is the likely cause. For example, a member that advertises
a host name stays alive, so other nodes can reach it, while this node may still resolve the name to the IP
address that the member had before a restart.
"""

import asyncio
from collections.abc import Callable, Sequence
from enum import IntEnum, auto

from kvgossip.model.ids import Address
from kvgossip.node.interface.effects import Event
from kvgossip.node.interface.status import MemberStatus
from kvgossip.runtime.addresses.endpoint import Endpoint, EndpointError
from kvgossip.runtime.peering.join_status import JoinTracker

GRACE_S = 5.0
"""How long a warning waits for a membership update that explains the failure."""
DNS_CACHE_S = 90.0
"""How long a stale DNS record is tolerated. Most clusters cache records for 30 seconds."""


class _Stage(IntEnum):
    """The successive moments at which a failure is classified."""

    JUST_FAILED = auto()
    GRACE_OVER = auto()
    DNS_CACHE_EXPIRED = auto()

    @property
    def age_s(self) -> float:
        """The time from the failure to this stage."""
        if self is _Stage.JUST_FAILED:
            return 0.0
        return GRACE_S if self is _Stage.GRACE_OVER else DNS_CACHE_S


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
        """The timers of the delayed warnings."""
        self._is_closed = False

    def handle_event(self, event: Event) -> None:
        if event.name == "peer-unreachable":
            if not self._is_closed:
                self._classify(event, _Stage.JUST_FAILED)
            return
        if event.name in ("peer-reached", "peer-refused", "peer-is-self"):
            self._cancel(Address(str(event.fields["peer"])))
        self._write(event)

    def close(self) -> None:
        """Suppress all further warnings, because a leaving node would miss the updates that explain them."""
        self._is_closed = True
        for address in list(self._timers):
            self._cancel(address)

    def _classify(self, event: Event, stage: _Stage) -> None:
        """Log a failure as a warning or as expected, or postpone the decision."""
        address = Address(str(event.fields["peer"]))
        self._cancel(address)
        members = [status for status in self._members() if status.member.peer == address]
        if any(status.state != "left" and status.replaced_by is None for status in members):
            # A current member. If it is still alive after the grace period, suspect a stale DNS record.
            may_be_cached = _is_host_name(address) and any(status.state == "alive" for status in members)
            awaits_dns = may_be_cached and stage >= _Stage.GRACE_OVER
            self._warn_when_due(
                event, stage, due=_Stage.DNS_CACHE_EXPIRED if awaits_dns else _Stage.GRACE_OVER
            )
        elif members:
            verb = "has left" if members[0].state == "left" else "was replaced"
            self._log_absent(address, f"member {members[0].member.name} {verb}")
        else:
            self._classify_non_member(event, address, stage)

    def _classify_non_member(self, event: Event, address: Address, stage: _Stage) -> None:
        seed = self._join_tracker.seed_at(address)
        if seed is None:
            self._log_absent(address, "no member or seed has this address any more")
        elif self._join_tracker.was_reached(address):
            self._log_absent(
                address, f"the node that was reached there through the seed {seed} is gone or has moved"
            )
        elif seed == address:  # dialed as it is configured, and never reached
            self._write(event)
        elif stage is _Stage.GRACE_OVER and self._join_tracker.has_links:  # from DNS, and other peers work
            self._log_absent(
                address, f"no member has this address: DNS may still cache it for the seed {seed}"
            )
            self._warn_when_due(event, stage, due=_Stage.DNS_CACHE_EXPIRED)
        else:
            self._warn_when_due(event, stage, due=_Stage.GRACE_OVER)

    def _warn_when_due(self, event: Event, stage: _Stage, *, due: _Stage) -> None:
        """Log the warning if the failure has reached the stage ``due``, or else reclassify it then."""
        if stage >= due:
            self._write(event)
        else:
            address = Address(str(event.fields["peer"]))
            self._timers[address] = self._loop.call_later(due.age_s - stage.age_s, self._classify, event, due)

    def _log_absent(self, address: Address, reason: str) -> None:
        self._write(Event("peer-absent", {"peer": address, "reason": reason}))

    def _cancel(self, address: Address) -> None:
        timer = self._timers.pop(address, None)
        if timer is not None:
            timer.cancel()


def _is_host_name(address: Address) -> bool:
    try:
        return not Endpoint.parse_remote(address).is_numeric
    except EndpointError:  # a peer may advertise a malformed address
        return False
