"""Tests nodes behind separate NAT routers that all have the same private address."""

from contextlib import AsyncExitStack

import pytest

from kvgossip.cli.local_cluster import free_addresses
from kvgossip.model.ids import Address
from kvgossip.runtime import node
from kvgossip.runtime.engine import Engine
from kvgossip.runtime.event_loop import run
from kvgossip.runtime.peering.advertiser import AdvertisedAddresses
from tests.runtime.nodes import LoopbackNode, alive_count, start_nodes
from tests.waiting import until_async

PRIVATE_ADDRESS = Address("192.0.2.10:7701")


class NodeBehindNat(LoopbackNode):
    """A node for which dialing ``PRIVATE_ADDRESS`` reaches the node itself."""

    def _assemble(self, advertised: AdvertisedAddresses) -> Engine:
        engine = super()._assemble(advertised)
        dialer = self._network.transport._connector._opener._dialer
        connect, local = dialer.connect, Address(self.settings.peer_place)
        dialer.connect = lambda to, *others: connect(local if to == PRIVATE_ADDRESS else to, *others)
        return engine


@pytest.mark.long
def test_nodes_with_the_same_private_address_connect_through_their_seeds(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    async def choose_addresses(*settings: object) -> AdvertisedAddresses:
        return AdvertisedAddresses(
            PRIVATE_ADDRESS, Address("127.0.0.1:7700"), "as it finds itself behind its router"
        )

    monkeypatch.setattr(node, "choose_advertised_addresses", choose_addresses)

    async def main() -> None:
        async with AsyncExitStack() as stack:
            public = free_addresses(3)
            nodes = [NodeBehindNat(address, seeds=tuple(public), peer_listen=address) for address in public]
            await start_nodes(stack, *nodes)
            await until_async(lambda: all(alive_count(node) == 3 for node in nodes))
            await nodes[0].write("a", "1")
            await until_async(lambda: len({node.root for node in nodes}) == 1)

    run(main())
