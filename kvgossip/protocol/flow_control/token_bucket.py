"""A bandwidth limit for repair: one token bucket for each direction of a link.

Nothing is queued here. Whoever wants to send or request data asks whether its turn has come, and is charged
afterwards. A message of any size can therefore go, and the next one waits until it has been paid for. Because
a request is not made before its turn, no timeout runs while it waits.
"""

BURST_MS = 250
"""How much unused time a bucket saves up."""
REVERSE_DEBT_MS = 1_000
"""Every transfer also causes some traffic in the reverse direction, which may be this far behind."""


class TokenBucket:
    """One direction."""

    def __init__(self, bytes_per_s: int) -> None:
        self._bytes_per_s = bytes_per_s
        self._available_at_us = -BURST_MS * 1_000

    @property
    def available_at_ms(self) -> int:
        """When everything that was charged will have been paid for."""
        return -(-self._available_at_us // 1_000)

    def charge(self, size: int, now_ms: int) -> None:
        """A negative ``size`` refunds an estimate that was too high."""
        from_us = max(self._available_at_us, (now_ms - BURST_MS) * 1_000)
        self._available_at_us = from_us + size * 1_000_000 // self._bytes_per_s


class BandwidthLimit:
    """Both directions, each limited to ``bytes_per_s``."""

    def __init__(self, bytes_per_s: int) -> None:
        self.bytes_per_s = bytes_per_s
        self.sent = TokenBucket(bytes_per_s)
        self.received = TokenBucket(bytes_per_s)

    @property
    def send_at_ms(self) -> int:
        """From when on data may be sent."""
        return max(self.sent.available_at_ms, self.received.available_at_ms - REVERSE_DEBT_MS)

    @property
    def request_at_ms(self) -> int:
        """From when on data may be requested."""
        return max(self.received.available_at_ms, self.sent.available_at_ms - REVERSE_DEBT_MS)
