"""A single in-memory node that replicates its accounts."""

from collections.abc import Iterator
from contextlib import contextmanager
from io import StringIO
from pathlib import Path

from kvgossip.runtime.node import Node
from kvgossip.runtime.settings import Settings
from kvgossip.runtime.telemetry.log import Log
from tests.api.server import RunningServer, serving
from tests.security.accounts import token, write_accounts
from tests.waiting import until

ADMIN = "a" * 40
"""The token of the account ``admin``."""


@contextmanager
def replicating_server(directory: Path) -> Iterator[RunningServer]:
    (directory / "secret").write_text("s" * 32)
    settings = Settings(
        node="n1",
        listen="127.0.0.1:0",
        peer_listen="127.0.0.1:0",
        secret_file=directory / "secret",
        accounts=write_accounts(
            directory / "accounts", admin=[token(ADMIN), "write", "operate", "replicate"]
        ),
    )
    with serving(Node(settings, log=Log(node="n1", cluster="kvgossip", stream=StringIO()))) as server:
        until(lambda: server.node.accounts.ledger, "the node has opted in", pause_s=0.005)
        yield server
