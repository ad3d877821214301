"""Runs the manual's commands for rotating the cluster secret, and checks that clients do not notice."""

import re
import subprocess
from contextlib import closing
from pathlib import Path
from secrets import token_hex

from kvgossip.lab.local_cluster import NodeProcess
from tests.faults.calls import ACKNOWLEDGED, Client

_MANUAL = Path(__file__).parents[1] / "docs/operations/security.md"
_GENERATOR = "head -c 32 /dev/urandom | base64 > new"


def rotation_files(directory: Path, old: bytes, new: bytes) -> list[bytes]:
    """Return the secret file after each of the three steps. ``new`` replaces the generated secret."""
    script = _MANUAL.read_text().partition("### Changing the secret")[2].split("```")[1].removeprefix("sh")
    assert _GENERATOR in script
    script = re.sub(r"# step (\d).*", r"; cp secret step\1", script.replace(_GENERATOR, ""))
    work = directory / "rotation"
    work.mkdir()
    (work / "secret").write_bytes(old)
    (work / "new").write_bytes(new)
    subprocess.run(["sh", "-ec", script], cwd=work, check=True)
    return [(work / f"step{step}").read_bytes() for step in (1, 2, 3)]


def wrap(text: bytes, width: int, line_end: bytes = b"\n") -> bytes:
    return b"".join(text[start : start + width] + line_end for start in range(0, len(text), width))


def check_tokens_are_accepted(issuer: NodeProcess, receiver: NodeProcess) -> None:
    """Write at ``issuer``, and use its session token and its ``Kv-Context`` at ``receiver``."""
    path = f"/v1/mv/{token_hex(8)}"
    with closing(Client(issuer)) as first, closing(Client(receiver)) as second:
        session = first.call("PUT", path, b"1", {"Kv-Session": "new"}).headers["kv-session"]
        read = second.call("GET", f"{path}?max-wait=1m", None, {"Kv-Session": session})
        assert (read.status, read.body) == (200, b"1")
        context = first.call("GET", path).headers["kv-context"]
        assert second.call("PUT", path, b"2", {"Kv-Context": context}).status in ACKNOWLEDGED
