"""Moves a port that listens on an interface, a subnet or a name when its address has gone from the host."""

import socket
from collections.abc import Awaitable, Callable

from kvgossip.errors import bind_failure_reason
from kvgossip.runtime.activities import Activities, Activity
from kvgossip.runtime.addresses.address_monitor import AddressMonitor, FollowedAddress
from kvgossip.runtime.addresses.endpoint import Endpoint
from kvgossip.runtime.transport.websocket import bind

type MoveListener = Callable[[socket.socket], Awaitable[None]]
"""Takes over a listening socket, and closes the previous one."""


class PortMover:
    def __init__(self, monitor: AddressMonitor, activities: Activities) -> None:
        self._monitor = monitor
        self._activities = activities
        self._failing: set[Endpoint] = set()

    def follow(self, configured: str, bound: Endpoint, move: MoveListener) -> None:
        """Keep the port of ``bound`` on an address that ``configured`` selects. An IP address never moves."""
        followed = FollowedAddress.from_setting(Endpoint.parse(configured).host, bound.host, self._monitor)
        if followed is not None:
            self._monitor.add_follower(lambda: self._move_if_needed(followed, bound, move))

    async def _move_if_needed(self, followed: FollowedAddress, bound: Endpoint, move: MoveListener) -> None:
        address = await followed.find_replacement()
        if address is not None:
            endpoint = bound._replace(host=str(address))
            try:
                sock = bind(endpoint)
            except OSError as error:
                self._failing.add(bound)
                reason = f"the port cannot move to {endpoint}: {bind_failure_reason(error)}"
                self._activities.report_failure(Activity.ADDRESSES, reason)
                return
            await move(sock)
            followed.current = address
        if bound in self._failing:
            self._failing.remove(bound)
            if not self._failing:
                self._activities.report_success(Activity.ADDRESSES)
