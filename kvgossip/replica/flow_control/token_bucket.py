"""A bandwidth limit for repair traffic: one token bucket for each direction of a link.

Nothing is queued here. The caller checks whether it may send or request data, and charges the bucket
afterward. The bucket can go into debt, so a message of any size can be sent, and the next one waits until the
debt is repaid. A throttled request has not been sent yet, so it cannot time out.
"""

BURST_MS = 250
"""The bucket's capacity, as time at the configured rate."""
REVERSE_DEBT_MS = 1_000
"""The debt tolerated in the reverse direction, in which every transfer also causes some traffic.

For example, pulling data also sends requests. Pulls continue while the ``sent`` bucket is in debt, unless
that debt takes longer than this to repay.
"""


class TokenBucket:
    def __init__(self, bytes_per_s: int) -> None:
        self._bytes_per_s = bytes_per_s
        self._available_at_us = -BURST_MS * 1_000

    @property
    def available_at_ms(self) -> int:
        """When the bucket is out of debt, rounded up."""
        return -(-self._available_at_us // 1_000)

    def charge(self, size: int, now_ms: int) -> None:
        """Take ``size`` bytes from the bucket. A negative ``size`` refunds an estimate that was too high."""
        # A time in the past stands for unused tokens, of which at most ``BURST_MS`` worth accumulate.
        from_us = max(self._available_at_us, (now_ms - BURST_MS) * 1_000)
        self._available_at_us = from_us + size * 1_000_000 // self._bytes_per_s


class BandwidthLimit:
    def __init__(self, bytes_per_s: int) -> None:
        self.bytes_per_s = bytes_per_s
        self.sent = TokenBucket(bytes_per_s)
        self.received = TokenBucket(bytes_per_s)

    @property
    def all_sent_by_ms(self) -> int:
        """When the data sent so far will have been transferred at the limited rate."""
        return self.sent.available_at_ms

    @property
    def next_push_at_ms(self) -> int:
        return max(self.sent.available_at_ms, self.received.available_at_ms - REVERSE_DEBT_MS)

    @property
    def next_pull_at_ms(self) -> int:
        return max(self.received.available_at_ms, self.sent.available_at_ms - REVERSE_DEBT_MS)
