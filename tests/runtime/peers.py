"""Test support: transports on loopback whose handlers record their calls."""

import asyncio
from collections import Counter
from collections.abc import Callable, Collection
from os import urandom
from random import Random
from types import TracebackType

from kvgossip.model.cluster_identity import ClusterSecret
from kvgossip.model.ids import Address
from kvgossip.replica.interface.effects import Event
from kvgossip.runtime.addresses.endpoint import Endpoint
from kvgossip.runtime.addresses.resolver import DnsResolver
from kvgossip.runtime.transport.fault_injection import Faults
from kvgossip.runtime.transport.handlers import TransportConfig, TransportHandlers
from kvgossip.runtime.transport.handshake import PeerHello
from kvgossip.runtime.transport.transport import Transport
from kvgossip.runtime.transport.wan.tuning import LinkPolicy
from kvgossip.runtime.transport.websocket import PeerSocket, bind
from kvgossip.security.tls.contexts import PortTls
from kvgossip.wire.handling import Lane
from tests.waiting import DEADLINE_S, until_async

NEVER_S = 20 * DEADLINE_S
"""A value for a timer that must play no part in a test: any wait fails before it fires."""


class LoopbackPeer:
    """A transport and the frames and events that it has received. Use it as a context manager."""

    def __init__(
        self,
        *,
        cluster: str = "test",
        secret: bytes | None = None,
        other_secrets: tuple[bytes, ...] = (),
        name: str | None = None,
        port: int = 0,
        tls: PortTls | None = None,
        policy: LinkPolicy | None = None,
        stopped: Collection[Address] = (),
    ) -> None:
        self.sock = bind(Endpoint("127.0.0.1", port))
        self.port: int = self.sock.getsockname()[1]
        self.bound_address = Address(f"127.0.0.1:{self.port}")
        self.address = Address(f"{name}:{self.port}") if name else self.bound_address
        self.faults = Faults()
        self.received: list[tuple[Address, bytes]] = []
        self.on_frame: Callable[[Address, bytes], None] = lambda sender, data: self.received.append(
            (sender, data)
        )
        self.connected: Counter[Address] = Counter()
        self.reconnected: Counter[Address] = Counter()
        self.failed: Counter[Address] = Counter()
        self.events: list[Event] = []
        hello = PeerHello(cluster=cluster, address=self.address, instance=urandom(16), nonce=b"")
        keys = ClusterSecret.derive(cluster, secret, *other_secrets)
        self.transport = Transport(
            hello,
            TransportConfig(
                keys,
                Random(self.port),
                DnsResolver(),
                self.faults,
                tls,
                policy=policy or LinkPolicy(),
                is_optional=stopped.__contains__,
            ),
            TransportHandlers(
                receive=lambda sender, data: self.on_frame(sender, data),
                handle_connected=lambda to: self.connected.update([to]),
                handle_reconnected=lambda to: self.reconnected.update([to]),
                handle_send_failed=lambda to: self.failed.update([to]),
                handle_event=self.events.append,
            ),
        )

    async def __aenter__(self) -> LoopbackPeer:
        await self.transport.start(self.sock)
        return self

    async def __aexit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        await self.transport.stop()

    def send(self, to: LoopbackPeer | Address, data: bytes = b"hello", *, is_bulk: bool = False) -> None:
        address = to.address if isinstance(to, LoopbackPeer) else to
        self.transport.send(address, data, Lane.BULK if is_bulk else Lane.CONTROL)

    @property
    def frames(self) -> list[bytes]:
        return [data for _, data in self.received]

    def event_names(self) -> list[str]:
        return [event.name for event in self.events]


async def wait_ticks(peer: LoopbackPeer, count: int) -> None:
    """Let the transport of ``peer`` run its periodic checks ``count`` more times."""
    last = peer.transport._tick_count + count
    await until_async(lambda: peer.transport._tick_count >= last, f"{count} ticks")


def hang_dials(peer: LoopbackPeer) -> None:
    """Make all further dials of ``peer`` hang."""

    async def connect(address: Address, *others: object) -> PeerSocket:
        await asyncio.Event().wait()
        raise AssertionError

    peer.transport._connector._opener._dialer.connect = connect  # type: ignore[method-assign]
