"""A transport in a separate process, which prints its address and echoes every frame."""

import asyncio

from kvgossip.runtime.event_loop import run
from tests.runtime.peers import LoopbackPeer


async def main() -> None:
    async with LoopbackPeer() as peer:
        print(peer.address, flush=True)
        while True:
            for sender, data in peer.received:
                peer.send(sender, data)
            peer.received.clear()
            await asyncio.sleep(0.01)


if __name__ == "__main__":
    run(main())
