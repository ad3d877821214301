"""Run in a separate network namespace: ``unshare -rn sh -c 'ip link set lo up; python -m ...'``.

Partitions the namespace's loopback interface with a packet filter, then limits its bandwidth with a token
bucket. Prints ``ok`` if the links behave correctly.
"""

import subprocess
from random import Random

from kvgossip.runtime.event_loop import run
from kvgossip.runtime.transport import link, transport
from tests.runtime.peers import LoopbackPeer
from tests.waiting import until_async


def shell(command: str) -> None:
    subprocess.run(command, shell=True, check=True)


async def check_link_is_aborted_and_redialed_after_a_partition() -> None:
    async with LoopbackPeer() as first, LoopbackPeer() as second:
        first.send(second)
        await until_async(lambda: len(second.frames) == 1)
        shell("iptables -A OUTPUT -p tcp -j DROP")
        first.send(second, b"lost")
        second.send(first, b"lost")
        await until_async(
            lambda: not first.transport.connected_peers() and not second.transport.connected_peers(),
        )
        first.send(second, b"lost")
        state = first.transport._peers[second.address]
        await until_async(
            lambda: state.dials_in_flight >= 2, "a new dial that does not wait for TCP's backoff"
        )
        shell("iptables -F")
        await until_async(lambda: first.connected[second.address] == 2)
        assert first.transport.counters()["links_silent"] == 1
        assert first.failed[second.address] > 0


async def check_slow_link_stays_open() -> None:
    async with LoopbackPeer() as first, LoopbackPeer() as second:
        first.send(second)
        await until_async(lambda: len(second.frames) == 1)
        shell("tc qdisc add dev lo root tbf rate 256kbit burst 16kb latency 400ms")
        first.send(
            second, Random(1).randbytes(96 << 10), is_bulk=True
        )  # three seconds' worth, incompressible
        await until_async(lambda: len(second.frames) == 2)
        shell("tc qdisc del dev lo root")
        assert first.transport.links()[second.address].is_compressed, "the link has proved to be slow"
        assert first.transport.counters()["links_silent"] == 0
        assert second.transport.counters()["links_silent"] == 0
        assert first.transport.counters()["dials"] == 1


async def main() -> None:
    link.SILENCE_TIMEOUT_S = 1.0
    link.PING_AFTER_S = 0.3
    transport.IDLE_TICK_S = 0.15
    await check_link_is_aborted_and_redialed_after_a_partition()
    await check_slow_link_stays_open()
    print("ok")


if __name__ == "__main__":
    run(main())
