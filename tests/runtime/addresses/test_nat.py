"""Nodes behind routers that all have one address there, as machines at home."""

from contextlib import AsyncExitStack

import pytest

from kvgossip.cli.local_cluster import free_addresses
from kvgossip.model.ids import Address
from kvgossip.runtime import node as node_module
from kvgossip.runtime.advertiser import Advertised
from kvgossip.runtime.engine import Engine
from kvgossip.runtime.event_loop import run
from kvgossip.runtime.transport.transport import Transport
from tests.runtime.nodes import Loopback, alive, started
from tests.runtime.peers import until

INSIDE = Address("192.0.2.10:7701")


class Translated(Loopback):
    """A node that reaches itself at ``INSIDE``, as the others do."""

    def _make_transport(self, address: Address, engine: Engine) -> Transport:
        transport = super()._make_transport(address, engine)
        dialler = transport._openings._dialler
        connect, own = dialler.connect, Address(self.settings.peer_place)
        dialler.connect = lambda to: connect(own if to == INSIDE else to)  # type: ignore[method-assign]
        return transport


@pytest.mark.long
def test_nodes_with_one_address_find_each_other_by_their_seeds(monkeypatch: pytest.MonkeyPatch) -> None:
    async def advertised_at_start(*settings: object) -> Advertised:
        return Advertised(INSIDE, Address("127.0.0.1:7700"), "as it finds itself behind its router")

    monkeypatch.setattr(node_module, "advertised_at_start", advertised_at_start)

    async def main() -> None:
        async with AsyncExitStack() as stack:
            outside = free_addresses(3)
            nodes = [Translated(place, seeds=tuple(outside), peer_listen=place) for place in outside]
            await started(stack, *nodes)
            await until(lambda: all(alive(node) == 3 for node in nodes), timeout_s=30)
            await nodes[0].write("a", "1")
            await until(lambda: len({node.root for node in nodes}) == 1)

    run(main())
