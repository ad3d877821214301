"""Parses bandwidths such as ``2Mbit``, ``1.5Mbps``, ``512kbit/s`` and ``500kB/s``."""

import argparse
import re

BYTES_PER_S_MAX = 10**12

_PREFIXES = {"": 1, "k": 10**3, "m": 10**6, "g": 10**9, "ki": 1 << 10, "mi": 1 << 20, "gi": 1 << 30}
_BANDWIDTH = (
    r"(?P<whole>[0-9]{1,15})(?:\.(?P<fraction>[0-9]{1,15}))? ?(?P<prefix>(?i:[kmg]i?)?)"
    r"(?:(?P<bytes>B(?:/s|ps)?)|(?i:bits?)(?:/s)?|b(?:/s|ps))"
)


def bytes_per_s(text: str) -> int:
    """Parse a bandwidth into bytes per second. Raises ``ArgumentTypeError``.

    The unit is required, because a bare number could mean bits or bytes. ``bit``, ``bps`` and ``b/s`` are
    bits; ``B``, ``Bps`` and ``B/s`` are bytes. ``k``, ``M`` and ``G`` are powers of 1,000, and ``Ki``, ``Mi``
    and ``Gi`` powers of 1,024.
    """
    match = re.fullmatch(_BANDWIDTH, text, re.ASCII)
    if match is None:
        raise argparse.ArgumentTypeError(
            f"{text!r} is not a bandwidth with a unit, such as 2Mbit, 512kbit or 500kB/s"
        )
    fraction = match["fraction"] or ""
    amount = int(match["whole"] + fraction) * _PREFIXES[match["prefix"].lower()]
    rate: int = amount // (10 ** len(fraction) * (1 if match["bytes"] else 8))
    if not 0 < rate <= BYTES_PER_S_MAX:
        raise argparse.ArgumentTypeError(f"{text!r} must be between 1B/s and 1000GB/s")
    return rate


def bytes_per_s_or_off(text: str) -> int:
    """Parse a limit, which ``off`` or ``0`` disables. Raises ``ArgumentTypeError``."""
    return 0 if text in ("off", "0") else bytes_per_s(text)
