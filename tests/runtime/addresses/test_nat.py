"""Tests nodes behind NAT routers. A fake network maps their private addresses to loopback."""

from contextlib import AsyncExitStack
from ipaddress import ip_address
from pathlib import Path
from random import Random

import pytest

from kvgossip.lab.local_cluster import free_addresses
from kvgossip.model.ids import Address
from kvgossip.model.nat_name import NatName
from kvgossip.runtime.addresses.address_discovery import is_behind_nat
from kvgossip.runtime.addresses.endpoint import Endpoint
from kvgossip.runtime.engine import Engine
from kvgossip.runtime.peering.advertiser import AdvertisedAddresses
from kvgossip.runtime.settings import Settings
from kvgossip.runtime.transport.rejection_messages import IS_BEHIND_NAT
from kvgossip.runtime.transport.websocket import PeerSocket
from tests.runtime.nodes import LoopbackNode, alive_count, start_node, start_nodes
from tests.runtime.peers import LoopbackPeer
from tests.waiting import until_async

FIRST, SECOND = "192.0.2.10", "192.0.2.11"
BALANCER = "192.0.2.100"
type Lan = dict[str, BranchNode]


class BranchNode(LoopbackNode):
    """A node at ``ip`` on ``lan``. Peers elsewhere see it as ``router``, which 0.17.0 does not report."""

    def __init__(
        self, lan: Lan, ip: str, router: str, *seeds: str, data_dir: Path | None = None, port: str = ""
    ) -> None:
        super().__init__("box", seeds=seeds, data_dir=data_dir, peer_listen=port or "127.0.0.1:0")
        self._lan, self._ip, self._router = lan, ip, router
        self.has_uplink = True

    async def start(self, peer_socket: object = None) -> None:
        with pytest.MonkeyPatch.context() as patch:
            patch.setattr(Settings, "peer_address", lambda *_: Address(f"{self._ip}:7701"))
            await super().start()
        self._lan[self._ip] = self

    def _assemble(self, advertised: AdvertisedAddresses) -> Engine:
        engine = super()._assemble(advertised)
        dialer = self._network.transport._connector._opener._dialer
        connect = dialer.connect

        async def connect_from_lan(to: Address, *others: object) -> PeerSocket:
            endpoint = Endpoint.parse(to)
            if endpoint.is_loopback and self.has_uplink:
                sock = await connect(to, *others)
                sock.seen_ip = self._router
            elif endpoint.host in self._lan:
                sock = await connect(self._lan[endpoint.host].peer_bound.address, *others)
                sock.seen_ip = "192.0.2.3" if endpoint.host == BALANCER else self._ip
            else:
                raise ConnectionRefusedError
            ends, read_info = {"sockname": (self._ip, 1), "peername": endpoint}, sock.get_extra_info
            sock.get_extra_info = lambda name, default=None: ends.get(name) or read_info(name, default)
            return sock

        dialer.connect = connect_from_lan
        return engine


@pytest.fixture(autouse=True)
def fake_network(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("kvgossip.runtime.node.SEED_CHECK_TIMEOUT_S", 0.0)
    monkeypatch.setattr("kvgossip.runtime.transport.link_opener.ROUTE_TIMEOUT_S", None, raising=False)
    monkeypatch.setattr("kvgossip.runtime.transport.link_opener.is_within_host", lambda *_: True)


@pytest.mark.parametrize("ip", ["192.168.1.10", "fd00::1"])
def test_nat_name_is_a_valid_host_name_that_is_dialed_at_the_private_address(ip: str) -> None:
    name = NatName.create(ip, 7701, "198.51.100.1", Random(0))
    assert NatName.parse(name.address) == name
    assert name.address.encode("idna").decode() == name.address
    assert Endpoint.parse_remote(name.address) == Endpoint(ip, 7701)


@pytest.mark.parametrize("address", ["n1:7701", "10.0.0.1:7701", "1-2-3-999.00000000.nat-000000.invalid:1"])
def test_other_addresses_are_no_nat_names(address: str) -> None:
    assert NatName.parse(address) is None


@pytest.mark.parametrize(
    ("local_ip", "seen_ip", "expected"),
    [
        ("192.168.1.10", "198.51.100.1", True),
        ("100.64.0.7", "::ffff:198.51.100.1", True),
        ("192.168.1.10", "::ffff:192.168.1.10", False),
        ("192.168.1.10", "10.0.0.1", False),  # a load balancer at the dialed address
        ("192.168.1.10", "127.0.0.6", False),  # a sidecar
        ("192.168.1.10", "", False),
        ("127.0.0.1", "172.17.0.1", False),  # a published port
        ("8.8.8.8", "198.51.100.1", False),
    ],
)
def test_nat_is_told_from_a_proxy(local_ip: str, seen_ip: str, expected: bool) -> None:
    assert is_behind_nat(local_ip=local_ip, remote_ip="10.0.0.1", seen_ip=seen_ip) == expected


async def test_hub_never_learns_the_private_address_that_branches_share() -> None:
    async with AsyncExitStack() as stack:
        hub = await start_node(stack, "hub")
        branches = [BranchNode({}, FIRST, f"198.51.100.{number}", hub.peer) for number in (1, 2)]
        await start_nodes(stack, *branches)
        await until_async(lambda: alive_count(hub) == 3)
        assert hub.links().keys() == {branch.peer for branch in branches}
        await branches[0].write("a", "1")
        await until_async(lambda: len({node.root for node in (hub, *branches)}) == 1)
        assert not hub.replica.members(hub.now())[1].member.is_namesake_of(
            hub.replica.members(hub.now())[2].member
        )
    assert f'"{FIRST}:7701"' not in hub.lines.getvalue()


@pytest.mark.slow
async def test_neighbors_keep_their_names_and_meet_after_a_restart_without_the_uplink(tmp_path: Path) -> None:
    def make_branch(hub: Address) -> list[BranchNode]:
        lan: Lan = {}
        return [BranchNode(lan, ip, "198.51.100.1", hub, data_dir=tmp_path / ip) for ip in (FIRST, SECOND)]

    async with AsyncExitStack() as stack:
        hub = await start_node(stack, "hub")
        await start_nodes(stack, *(branch := make_branch(hub.peer)))
        await until_async(lambda: all(alive_count(node) == 3 and node.is_ready for node in branch))
        names = [node.peer for node in branch]
        assert all(map(NatName.parse, names))
    async with AsyncExitStack() as stack:
        await start_nodes(stack, *(branch := make_branch(hub.peer)))
        assert [node.peer for node in branch] == names
        await branch[0].write("a", "1")
        await until_async(lambda: branch[1].read("a") is not None)


@pytest.mark.slow
async def test_node_that_reaches_only_a_neighbor_behind_nat_takes_a_name_at_its_site(
    stack: AsyncExitStack,
) -> None:
    lan: Lan = {}
    hub = await start_node(stack, "hub")
    await start_nodes(stack, server := BranchNode(lan, FIRST, "198.51.100.1", hub.peer))
    await until_async(lambda: alive_count(server) == 2)
    await start_nodes(stack, till := BranchNode(lan, SECOND, "", f"{FIRST}:7701"))
    await until_async(lambda: alive_count(hub) == 3)
    assert NatName.parse(till.peer).site == NatName.parse(server.peer).site


async def test_inviter_behind_nat_hands_out_the_address_that_it_has_dialed(stack: AsyncExitStack) -> None:
    await start_nodes(stack, hub := BranchNode({}, "192.0.2.1", ""))
    lan: Lan = {BALANCER: hub}
    await start_nodes(stack, server := BranchNode(lan, FIRST, "", f"{BALANCER}:7701"))
    await until_async(lambda: alive_count(server) == 2)
    assert server._network._routable_peers() == [f"{BALANCER}:7701", hub.peer]


@pytest.mark.slow
@pytest.mark.parametrize("is_direct_at_first", [True, False])
async def test_load_balancer_is_not_taken_for_nat(stack: AsyncExitStack, is_direct_at_first: bool) -> None:
    await start_nodes(stack, first := BranchNode({}, FIRST, ""))
    lan: Lan = {BALANCER: first, FIRST: first} if is_direct_at_first else {BALANCER: first}
    await start_nodes(stack, second := BranchNode(lan, SECOND, "", f"{BALANCER}:7701"))
    await until_async(lambda: alive_count(second) == 2)
    assert ("behind NAT" in second.lines.getvalue()) != is_direct_at_first
    lan[FIRST] = first
    second._network.advertiser.handle_connected(first.peer)
    await until_async(lambda: second.peer == f"{SECOND}:7701")
    assert second._network._routable_peers() in ([], [first.peer])


@pytest.mark.slow
@pytest.mark.parametrize("uplink", ["direct", "nat", "down"])
async def test_moved_node_drops_its_name_only_if_the_hub_sees_its_address(
    stack: AsyncExitStack, tmp_path: Path, uplink: str
) -> None:
    """A neighbor without a NAT name sees that address in any case."""
    lan: Lan = {}
    office = await start_node(stack, "hub")
    await start_nodes(stack, BranchNode(lan, SECOND, "", office.peer))
    async with AsyncExitStack() as earlier:
        laptop = BranchNode({}, FIRST, "198.51.100.1", office.peer, data_dir=tmp_path)
        await start_nodes(earlier, laptop)
        await until_async(lambda: alive_count(laptop) == 3 and laptop.is_ready)
    router = "192.0.2.12" if uplink == "direct" else "198.51.100.1"
    laptop = BranchNode(lan, "192.0.2.12", router, office.peer, data_dir=tmp_path)
    laptop.has_uplink = uplink != "down"
    await start_nodes(stack, laptop)
    await until_async(lambda: laptop._network.transport.has_link(lan[SECOND].peer))
    if uplink == "direct":
        await until_async(lambda: laptop.peer == "192.0.2.12:7701")
    else:
        await until_async(lambda: laptop._network.advertiser._review.done())
        assert NatName.parse(laptop.peer)


@pytest.mark.slow
@pytest.mark.parametrize("has_hub", [True, False], ids=["hub", "forwarded-ports"])
async def test_address_conflict_reveals_nat_that_no_peer_reports(
    stack: AsyncExitStack, has_hub: bool
) -> None:
    public = free_addresses(3)
    seeds = public[:1] if has_hub else public
    nodes: list[LoopbackNode] = [BranchNode({}, FIRST, "", *seeds, port=port) for port in public]
    if has_hub:
        nodes[0] = LoopbackNode("hub", peer_listen=public[0])
    await start_nodes(stack, *nodes)
    await until_async(lambda: all(alive_count(node) == 3 for node in nodes))
    assert len({node.peer for node in nodes}) == 3
    await nodes[1].write("a", "1")
    await until_async(lambda: len({node.root for node in nodes}) == 1)


@pytest.mark.parametrize("occupant", ["member", "stranger", "self"])
async def test_frames_for_a_nat_name_never_reach_another_node_at_its_private_address(occupant: str) -> None:
    cluster = "other" if occupant == "stranger" else "test"
    async with LoopbackPeer() as sender, LoopbackPeer(cluster=cluster) as other:
        port = sender.port if occupant == "self" else other.port
        branch = NatName(ip_address("127.0.0.1"), "0" * 8, "0" * 6, port).address
        sender.send(branch)
        await until_async(lambda: bool(sender.failed[branch] or other.received))
        assert sender.transport.links()[branch].last_error == IS_BEHIND_NAT
        assert not other.received
        assert not sender.transport.aliases
        assert not sender.transport.is_self(branch)
