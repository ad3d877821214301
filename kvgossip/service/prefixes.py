"""The common prefix of keys. Python 3.15 deprecates ``os.path.commonprefix``."""

from collections.abc import Sequence
from typing import AnyStr


def common_prefix[AnyStr: (bytes, str)](keys: Sequence[AnyStr]) -> AnyStr:
    """Return the longest prefix of all ``keys``, of which there must be at least one."""
    first, last = min(keys), max(keys)
    for index in range(len(first)):  # ``last`` cannot end before they differ, since it is not smaller
        if first[index] != last[index]:
            return first[:index]
    return first
