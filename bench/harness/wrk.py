"""Finds a node's maximum request rate with wrk, which also supports TLS and short-lived connections."""

import json
import subprocess
from collections.abc import Sequence
from pathlib import Path

CONNECTIONS = 64
_SCRIPT = Path(__file__).with_name("wrk.lua")


def max_rate(
    url: str,
    *,
    keys: int,
    reads: float,
    seconds: int,
    connections: int = CONNECTIONS,
    flags: Sequence[str] = (),
) -> float:
    """Return the requests per second, of which the share ``reads`` are GETs and the others PUTs.

    The keys are those of ``prefilled_store.name_of``. Raises ``RuntimeError`` if any request failed.
    """
    command = ["wrk", "-t1", f"-c{connections}", f"-d{seconds}s", *flags, "-s", str(_SCRIPT)]
    output = subprocess.check_output([*command, url, "--", str(keys), str(reads)], text=True)
    measured = json.loads(output.splitlines()[-1])
    if measured["errors"]:
        raise RuntimeError(f"{measured['errors']} requests to {url} failed")
    return float(measured["per_s"])
