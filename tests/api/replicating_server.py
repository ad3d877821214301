"""A single in-memory node that replicates its accounts."""

from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

from tests.api.server import RunningServer, memory_node, serving
from tests.security.accounts import token, write_accounts
from tests.waiting import until

ADMIN = "a" * 40
"""The token of the account ``admin``."""


@contextmanager
def replicating_server(directory: Path) -> Iterator[RunningServer]:
    (directory / "secret").write_text("s" * 32)
    accounts = write_accounts(directory / "accounts", admin=[token(ADMIN), "write", "operate", "replicate"])
    with serving(memory_node(secret_file=directory / "secret", accounts=accounts)) as server:
        until(lambda: server.node.accounts.ledger, "the node has opted in", pause_s=0.005)
        yield server
