"""Anti-entropy completes over a link of 256 kbit/s, where one batch takes 8 s."""

import pytest

from tests.replica.manual_replica import ManualReplica, kv, roots
from tests.replica.slow_links import SlowLinks

BYTES_PER_MS = 32


@pytest.mark.slow
def test_exchange_over_a_slow_link_completes_without_duplicates() -> None:
    n1, n2 = ManualReplica("n1"), ManualReplica("n2", seeds=["n1"])
    count, body = 3_000, b"x" * 300
    for i in range(count):
        n1.put(kv(f"{i:05}"), body)
        if i % 500 == 499:
            n1.commit()
    links = SlowLinks([n1, n2], mbit=BYTES_PER_MS / 125, round_trip_ms=0)
    links.run_until(lambda: len(roots([n1, n2])) == 1, 4 * count * 340 // BYTES_PER_MS)
    assert links.frame_bytes[n2.address] < 1.2 * count * 340
