"""Measures the CPU time of one client's calls.

``client.py`` runs each client in a separate process, so that redis-py can be measured both with and without
hiredis, which it uses whenever it can import it.
"""

import sys
import time
from functools import cache
from importlib import import_module
from typing import Any

KEYS = [f"bench:{number}" for number in range(50)]
VALUE = "x" * 100


def time_calls(name: str, port: int, method: str) -> float:
    """Call ``get`` or ``set`` once for each key, and return the CPU time per call in microseconds."""
    client = _connect(name, port)
    call, rest = (client.set, (VALUE,)) if method == "set" else (client.get, ())
    started_s = time.process_time()
    results = [call(key, *rest) for key in KEYS]
    spent_s = time.process_time() - started_s
    assert all(results), f"{name}: a {method} failed"
    return spent_s / len(KEYS) * 1e6


@cache
def _connect(name: str, port: int) -> Any:
    """Return a client with its default settings."""
    if name == "kvgossip":
        return import_module("kvgossip").Client(f"http://127.0.0.1:{port}")
    if name == "redis":
        sys.modules["hiredis"] = None  # type: ignore[assignment]  # makes its import fail
    assert import_module("redis.utils").HIREDIS_AVAILABLE is (name == "hiredis")
    return import_module("redis").Redis("127.0.0.1", port)
