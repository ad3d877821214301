"""Whom a client asks, and how: from its arguments, or from the variables that the command line knows, too."""

import os
from collections.abc import Iterable
from pathlib import Path

from kvgossip.client.http.node_order import NodeOrder
from kvgossip.client.nodes.credentials import TOKEN_VARIABLE, Access, find_token
from kvgossip.client.nodes.node_url import parse_urls

DEFAULT_URL = "http://127.0.0.1:7700"
TIMEOUT_S = 10.0


def find_nodes(
    url: str | Iterable[str] | None, token: str | None, ca_file: str | os.PathLike[str] | None
) -> tuple[NodeOrder, Access]:
    """Raises ``SettingError``."""
    authority = ca_file or _variable("KVGOSSIP_CA_FILE")
    if token is None:
        file = _variable("KVGOSSIP_TOKEN_FILE")
        variable = _variable(TOKEN_VARIABLE)
        token = find_token(Path(file).expanduser() if file and not variable else None, variable)
    else:
        token = find_token(None, token)
    access = Access(ca_file=Path(authority).expanduser() if authority else None, token=token)
    text = _variable("KVGOSSIP_URL") or DEFAULT_URL if url is None else url
    urls = parse_urls(text if isinstance(text, str) else ",".join(text), access.scheme)
    return NodeOrder(urls), access


def _variable(name: str) -> str:
    return os.environ.get(name, "").strip()
