"""Resolves a client's settings from its arguments, or from the same environment variables as the CLI."""

import os
from collections.abc import Iterable
from pathlib import Path

from kvgossip.client.http.failover import NodeOrder
from kvgossip.client.nodes.credentials import TOKEN_VARIABLE, ClientCredentials
from kvgossip.client.nodes.node_url import parse_urls
from kvgossip.inline_secrets import hide_inline_secret

DEFAULT_URL = "http://127.0.0.1:7700"
TIMEOUT_S = 10.0


def resolve_settings(
    url: str | Iterable[str] | None, token: str | None, ca_file: str | os.PathLike[str] | None
) -> tuple[NodeOrder, ClientCredentials]:
    """Return the nodes to contact and the credentials to use. Raises ``SettingError``."""
    ca_path = hide_inline_secret(ca_file or _getenv("KVGOSSIP_CA_FILE"))
    token_file = None
    if token is None:
        token = _getenv(TOKEN_VARIABLE)
        if not token and (token_path := _getenv("KVGOSSIP_TOKEN_FILE")):
            token_file = Path(hide_inline_secret(token_path)).expanduser()
    # The CA is read on first use, by when the application may have changed its working directory.
    absolute_ca = Path(ca_path).expanduser().absolute() if ca_path else None
    credentials = ClientCredentials(ca_file=absolute_ca, token=token, token_file=token_file)
    text = _getenv("KVGOSSIP_URL") or DEFAULT_URL if url is None else url
    urls = parse_urls(text if isinstance(text, str) else ",".join(text), credentials.default_scheme)
    return NodeOrder(urls), credentials


def _getenv(name: str) -> str:
    return os.environ.get(name, "").strip()
