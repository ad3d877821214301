"""``python -m bench.serving.loop_meter FILE serve …``: a node that records the longest turn of its event loop.

A timer runs every millisecond, and so after every turn that is longer. What the loop's thread has spent on
the CPU between two runs is the length of that turn, whatever else the machine does. It leaves out the time
for which the loop waits for the disk or for the interpreter lock. The maximum is kept in ``FILE``, which the
benchmark maps too.
"""

import asyncio
import mmap
import sys
from pathlib import Path
from struct import Struct
from time import thread_time

TICK_S = 0.001
_SECONDS = Struct("d")


class Meter:
    """The longest turn of one node, shared between its process and the benchmark."""

    def __init__(self, path: Path) -> None:
        if not path.exists():
            path.write_bytes(bytes(_SECONDS.size))
        with path.open("r+b") as file:
            self._memory = mmap.mmap(file.fileno(), _SECONDS.size)

    def take_ms(self) -> float:
        """The longest turn since the last call."""
        longest_s: float = _SECONDS.unpack_from(self._memory)[0]
        _SECONDS.pack_into(self._memory, 0, 0.0)
        return longest_s * 1_000

    def tick(self, loop: asyncio.AbstractEventLoop, last_s: float) -> None:
        now_s = thread_time()
        if now_s - last_s > _SECONDS.unpack_from(self._memory)[0]:
            _SECONDS.pack_into(self._memory, 0, now_s - last_s)
        loop.call_later(TICK_S, self.tick, loop, now_s)


def main() -> None:
    import runpy

    import uvloop

    meter, new_event_loop = Meter(Path(sys.argv.pop(1))), uvloop.new_event_loop

    def new_metered_loop() -> uvloop.Loop:
        loop = new_event_loop()
        loop.call_soon(meter.tick, loop, thread_time())
        return loop

    uvloop.new_event_loop = new_metered_loop
    runpy.run_module("kvgossip", run_name="__main__")


if __name__ == "__main__":
    main()
