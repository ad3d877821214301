"""Transports on loopback with handlers that write down what they are called with."""

import asyncio
import time
from collections import Counter
from collections.abc import Callable, Coroutine
from os import urandom
from random import Random
from types import TracebackType

from kvgossip.model.cluster_secret import ClusterSecret
from kvgossip.model.ids import Address
from kvgossip.node.interface.effects import Event, Lane
from kvgossip.runtime.addresses.endpoint import Endpoint
from kvgossip.runtime.addresses.resolver import Names
from kvgossip.runtime.event_loop import run
from kvgossip.runtime.transport.fault_injection import Faults
from kvgossip.runtime.transport.handshake import Introduction
from kvgossip.runtime.transport.transport import Handlers, Transport
from kvgossip.runtime.transport.wan_tuning import LinkPolicy
from kvgossip.runtime.transport.websocket import PeerSocket, bind
from kvgossip.security.tls.contexts import PortTls


async def until(claim: Callable[[], bool], *, timeout_s: float = 8.0) -> None:
    """Wait for ``claim`` to hold, and fail if it does not in time."""
    deadline_s = time.monotonic() + timeout_s
    while not claim():
        assert time.monotonic() < deadline_s, "it did not come true in time"
        await asyncio.sleep(0.005)


class Peer:
    """One transport and what its handlers heard. Use it as a context manager."""

    def __init__(
        self,
        *,
        cluster: str = "test",
        secret: bytes | None = None,
        others: tuple[bytes, ...] = (),
        name: str | None = None,
        port: int = 0,
        tls: PortTls | None = None,
        policy: LinkPolicy | None = None,
    ) -> None:
        self.sock = bind(Endpoint("127.0.0.1", port))
        self.port: int = self.sock.getsockname()[1]
        self.dialled = Address(f"127.0.0.1:{self.port}")
        self.address = Address(f"{name}:{self.port}") if name else self.dialled
        self.faults = Faults()
        self.received: list[tuple[Address, bytes]] = []
        self.take: Callable[[Address, bytes], None] = lambda sender, data: self.received.append(
            (sender, data)
        )
        self.connected: Counter[Address] = Counter()
        self.failed: Counter[Address] = Counter()
        self.events: list[Event] = []
        hello = Introduction(cluster=cluster, address=self.address, instance=urandom(16), nonce=b"")
        self.transport = Transport(
            hello,
            ClusterSecret.derive(cluster, secret, *others),
            Handlers(
                receive=lambda sender, data: self.take(sender, data),
                handle_connected=lambda to: self.connected.update([to]),
                handle_send_failed=lambda to: self.failed.update([to]),
                handle_event=self.events.append,
            ),
            rng=Random(self.port),
            names=Names(),
            faults=self.faults,
            tls=tls,
            policy=policy,
        )

    async def __aenter__(self) -> "Peer":
        await self.transport.start(self.sock)
        return self

    async def __aexit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        await self.transport.stop()

    def send(self, to: "Peer | Address", data: bytes = b"hello", *, is_bulk: bool = False) -> None:
        address = to.address if isinstance(to, Peer) else to
        self.transport.send(address, data, Lane.BULK if is_bulk else Lane.CONTROL)

    @property
    def frames(self) -> list[bytes]:
        return [data for _, data in self.received]

    def event_names(self) -> list[str]:
        return [event.name for event in self.events]


def run_with_two(talk: Callable[[Peer, Peer], Coroutine[None, None, None]]) -> None:
    """Run ``talk`` between two transports that have no link yet."""

    async def main() -> None:
        async with Peer() as one, Peer() as two:
            await talk(one, two)

    run(main())


def hang_dials(peer: Peer) -> None:
    """Its tries to open links get no answer from now on."""

    async def connect(address: Address) -> PeerSocket:
        await asyncio.Event().wait()
        raise AssertionError

    peer.transport._openings._dialler.connect = connect  # type: ignore[method-assign]
