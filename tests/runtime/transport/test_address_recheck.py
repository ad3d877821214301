"""Tests that what a transport has found out about an address expires."""

from bisect import bisect

import pytest

from kvgossip.runtime.addresses.resolver import DnsResolver
from kvgossip.runtime.transport import address_recheck
from kvgossip.runtime.transport.address_recheck import recheck_delay_s
from tests.middleboxes import Balancer
from tests.runtime.peers import LoopbackPeer
from tests.waiting import until_async


@pytest.fixture
def quick_rechecks(monkeypatch: pytest.MonkeyPatch) -> None:
    for name in ("SELF_DELAY_S_MIN", "ALIAS_DELAY_S_MIN", "DELAY_S_MAX", "UNCONFIRMED_S_TO_EXPIRE"):
        monkeypatch.setattr(address_recheck, name, 0.01)


def test_rechecks_are_frequent_at_first_and_rare_later() -> None:
    times_s = [0.0]
    while times_s[-1] < 3_600:
        times_s.append(times_s[-1] + recheck_delay_s(age_s=times_s[-1], is_alias=False, address_count=1))
    assert bisect(times_s, 1) >= 8
    assert bisect(times_s, 60) <= 30
    assert times_s[-1] - times_s[-2] == pytest.approx(15)
    assert 100 / recheck_delay_s(age_s=3_600, is_alias=True, address_count=100) < 0.3


@pytest.mark.parametrize("starts_as_self", [True, False])
@pytest.mark.usefixtures("quick_rechecks")
async def test_frames_follow_an_address_to_the_node_that_has_it_now(starts_as_self: bool) -> None:
    async with (
        LoopbackPeer() as local,
        LoopbackPeer() as before,
        LoopbackPeer() as after,
        Balancer(lambda: (local if starts_as_self else before).address) as balancer,
    ):
        local.send(balancer.address)
        await until_async(lambda: balancer.connection_count >= 3)
        assert local.connected[balancer.address] == (0 if starts_as_self else 1)
        balancer.pick = lambda: after.address
        await until_async(lambda: local.transport.has_link(after.address))
        assert not local.transport.is_self(balancer.address)
        local.send(balancer.address, b"moved")
        await until_async(lambda: after.frames == [b"moved"])


@pytest.mark.usefixtures("quick_rechecks")
async def test_an_address_that_now_rejects_this_node_is_no_longer_its_own() -> None:
    async with (
        LoopbackPeer() as local,
        LoopbackPeer(cluster="other") as other,
        Balancer(lambda: local.address) as balancer,
    ):
        local.send(balancer.address)
        await until_async(lambda: local.transport.is_self(balancer.address))
        balancer.pick = lambda: other.address
        await until_async(lambda: not local.transport.is_self(balancer.address))
        assert local.event_names().count("peer-refused") == 1


@pytest.mark.slow
@pytest.mark.usefixtures("undelayed_mismatch_log", "quick_redial")
async def test_secret_mismatch_expires_when_the_address_leads_to_another_node(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr("kvgossip.runtime.transport.connector.REJECTED_RETRY_S", 0.05)
    async with (
        LoopbackPeer() as local,
        LoopbackPeer(secret=b"0123456789abcdef") as other,
        Balancer(lambda: other.address) as balancer,
    ):
        local.send(balancer.address)
        await until_async(lambda: local.transport.rejection_reason)
        balancer.pick = lambda: local.address
        await until_async(lambda: local.transport.rejection_reason is None)


@pytest.mark.usefixtures("quick_rechecks")
@pytest.mark.parametrize("is_self", [False, True], ids=["a peer", "this node"])
@pytest.mark.parametrize("is_moved", [False, True], ids=["the name stays", "the name moves"])
async def test_the_address_of_an_advertised_name_is_dialed_again_only_if_the_name_moves(
    monkeypatch: pytest.MonkeyPatch, is_self: bool, is_moved: bool
) -> None:
    checks, share_a_name = [], DnsResolver.share_a_name

    async def record_check(resolver: DnsResolver, *hosts: str) -> bool:
        checks.append(hosts)
        if is_moved and len(checks) == 3:
            resolver._cache["localhost"] = ("192.0.2.1",)
        return await share_a_name(resolver, *hosts)

    monkeypatch.setattr(DnsResolver, "share_a_name", record_check)
    async with LoopbackPeer(name="localhost") as local, LoopbackPeer(name="localhost") as other:
        local.send((local if is_self else other).bound_address)
        await until_async(lambda: len(checks) >= 5 or local.transport.counters()["dials"] > 1)
        assert (local.transport.counters()["dials"] > 1) == is_moved
        assert len(checks) >= 3


@pytest.mark.usefixtures("quick_rechecks")
async def test_former_host_name_of_this_node_is_rechecked() -> None:
    async with LoopbackPeer(name="localhost") as local:
        local.transport.change_address(local.bound_address)
        await until_async(lambda: local.transport.counters()["dials"] > 1)
        assert local.transport.is_self(local.address)
