"""A frame for a stopped member causes one dial, whose failure is normal and is not reported."""

import pytest

from kvgossip.model.ids import Address
from tests.runtime.peers import LoopbackPeer
from tests.waiting import until_async


async def test_a_stopped_member_is_dialed_once_and_in_silence_until_it_returns() -> None:
    stopped: set[Address] = set()
    async with LoopbackPeer(stopped=stopped) as first:
        async with LoopbackPeer() as gone:
            stopped.add(gone.address)
        first.send(gone.address)
        await until_async(lambda: first.failed[gone.address] and not first.transport.links())
        assert (first.transport.counters()["dials"], first.event_names()) == (1, [])
        async with LoopbackPeer(port=gone.port) as restarted:
            first.send(restarted, b"back")
            await until_async(lambda: restarted.frames == [b"back"])


@pytest.mark.usefixtures("undelayed_mismatch_log")
async def test_another_secret_at_the_address_of_a_stopped_member_is_not_reported() -> None:
    stopped: set[Address] = set()
    async with (
        LoopbackPeer(secret=b"ours" * 8, stopped=stopped) as first,
        LoopbackPeer(secret=b"else" * 8) as other,
    ):
        stopped.add(other.address)
        first.send(other)
        await until_async(lambda: first.failed[other.address] and not first.transport.links())
        assert (first.transport.rejection_reason, first.event_names()) == (None, [])
        stopped.clear()
        first.send(other)
        await until_async(lambda: first.event_names() == ["secret-differs"])
