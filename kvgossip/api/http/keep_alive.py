"""The ``Keep-Alive`` response header, which advertises the idle timeout.

Node.js and Apache HttpClient do not reuse a connection after the advertised timeout, so their requests never
race with the node closing it. Other clients tend to send requests at round intervals, such as once a minute,
which could coincide with an equally round timeout. The node therefore closes connections ``GRACE_S`` later
than advertised.

Source: developer.mozilla.org, "Keep-Alive", which says that the header has no effect without ``Connection:
keep-alive``. No current standard defines it; draft-thomson-hybi-http-timeout-03 did.
"""

from functools import cache

GRACE_S = 3.0


def enforced_idle_timeout_s(idle_ms: int) -> float:
    """Return the actual idle timeout for an advertised timeout of ``idle_ms``."""
    return idle_ms / 1_000 + GRACE_S


@cache
def keep_alive_lines(idle_timeout_s: float) -> str:
    """Return the header lines for an enforced idle timeout. The cache holds one entry per node."""
    return f"Connection: keep-alive\r\nKeep-Alive: timeout={int(idle_timeout_s - GRACE_S)}\r\n"
