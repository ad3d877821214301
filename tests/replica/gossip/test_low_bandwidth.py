"""Anti-entropy completes over a link of 256 kbit/s, where one batch takes 8 s."""

from collections import deque

import pytest

from kvgossip.replica.interface.effects import Send
from tests.replica.manual_replica import ManualReplica, kv, roots

BYTES_PER_MS = 32
STEP_MS = 10


class OneWayLink:
    """One direction of a link, which transmits frames one at a time at ``BYTES_PER_MS``."""

    def __init__(self) -> None:
        self.queue: deque[Send] = deque()
        self.bytes_left = 0.0
        self.bytes_carried = 0

    def step(self) -> list[Send]:
        """Advance by ``STEP_MS``, and return the frames that arrive."""
        arrived = []
        budget = float(BYTES_PER_MS * STEP_MS)
        while self.queue and budget > 0:
            if self.bytes_left <= 0:
                self.bytes_left = len(self.queue[0].data)
            used = min(budget, self.bytes_left)
            self.bytes_left -= used
            budget -= used
            if self.bytes_left <= 0:
                arrived.append(self.queue.popleft())
                self.bytes_carried += len(arrived[-1].data)
        return arrived


@pytest.mark.slow
def test_exchange_over_a_slow_link_completes_without_duplicates() -> None:
    n1, n2 = ManualReplica("n1"), ManualReplica("n2", seeds=["n1"])
    count, body = 3_000, b"x" * 300
    for i in range(count):
        n1.put(kv(f"{i:05}"), body)
        if i % 500 == 499:
            n1.commit()
    nodes, links = (n1, n2), {n1.address: OneWayLink(), n2.address: OneWayLink()}
    minimum_ms = count * 340 // BYTES_PER_MS
    while len(roots([n1, n2])) > 1:
        assert n1.ms < 4 * minimum_ms, "more than four times what the bytes alone take"
        for node in nodes:
            node.advance(STEP_MS)
            node.commit()
            sends, node.sends = node.sends, []
            links[node.address].queue.extend(sends)
        for sender, receiver in (nodes, nodes[::-1]):
            for send in links[sender.address].step():
                receiver.receive_bytes(sender, send.data)
    assert links[n1.address].bytes_carried < 1.2 * count * 340
