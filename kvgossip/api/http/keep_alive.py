"""How an answer announces that its connection stays open, and for how long at least.

Node.js and Apache's HttpClient use no connection that has been idle for the announced time, so they never
send a request to a node that is closing it. Other clients send one at round intervals. So the node closes
``GRACE_S`` later than it says.

Source: developer.mozilla.org, "Keep-Alive", which says that the header has no effect without ``Connection:
keep-alive``. No standard in force defines it; draft-thomson-hybi-http-timeout-03 did.
"""

from functools import cache

GRACE_S = 3.0


def enforced_idle_timeout_s(idle_ms: int) -> float:
    """How long a connection must be idle until the node closes it, if answers announce ``idle_ms``."""
    return idle_ms / 1_000 + GRACE_S


@cache
def keep_alive_lines(idle_timeout_s: float) -> str:
    """The header lines of an answer. ``closes_after_s``: a closing time.

    A node has one, so the cache holds one text.
    """
    return f"Connection: keep-alive\r\nKeep-Alive: timeout={int(idle_timeout_s - GRACE_S)}\r\n"
