"""Runs a line of shell in which ``kvgossip`` is this checkout, for tests of redirected streams."""

import os
import subprocess
import sys

from tests.waiting import DEADLINE_S


def shell(line: str, url: str, *, unbuffered: str = "", stdout: int | None = None) -> tuple[int, str]:
    result = subprocess.run(
        ["sh", "-c", f'kvgossip() {{ exec "$0" -m kvgossip "$@"; }}; {line}', sys.executable],
        input='{"op": "put", "key": "new", "value": "1"}\n',
        stdout=stdout,
        stderr=subprocess.PIPE,
        text=True,
        env={**os.environ, "PYTHONUNBUFFERED": unbuffered, "KVGOSSIP_URL": url},
        timeout=DEADLINE_S,
    )
    return result.returncode, result.stderr
