"""Resolves a client's settings from its arguments, or from the same environment variables as the CLI."""

import os
from collections.abc import Iterable
from pathlib import Path

from kvgossip.client.errors import SettingError
from kvgossip.client.http.failover import NodeOrder
from kvgossip.client.nodes.credentials import TOKEN_VARIABLE, ClientCredentials
from kvgossip.client.nodes.credentials_file import CREDENTIALS_VARIABLE, CredentialsFile
from kvgossip.inline_secrets import hide_inline_secret

DEFAULT_URL = "http://127.0.0.1:7700"
TIMEOUT_S = 10.0


def resolve_settings(
    url: str | Iterable[str] | None,
    token: str | None,
    ca_file: str | os.PathLike[str] | None,
    *,
    credentials_file: str | os.PathLike[str] | None = None,
    allow_plaintext: bool | None = None,
) -> tuple[NodeOrder, ClientCredentials]:
    """Return the nodes to contact and the credentials to use. Raises ``SettingError``.

    Arguments override variables. Among either, a credentials file supplies what the others do not.
    """
    token_file = None
    if credentials_file is None:
        credentials_file = _getenv(CREDENTIALS_VARIABLE) or None
        url = _getenv("KVGOSSIP_URL") or None if url is None else url
        ca_file = ca_file or _getenv("KVGOSSIP_CA_FILE")
        if token is None:
            token = _getenv(TOKEN_VARIABLE) or None
            if token is None and (token_path := _getenv("KVGOSSIP_TOKEN_FILE")):
                token_file = _path_of(token_path)
    file = None
    if credentials_file is not None:
        file = CredentialsFile.read(_path_of(credentials_file))
        has_token = token is not None or token_file is not None
        file = file._replace(
            url=file.url if url is None else "",
            token="" if has_token else file.token,
            ca="" if ca_file else file.ca,
        )
    credentials = ClientCredentials(
        # The CA is read on first use, by when the application may have changed its working directory.
        ca_file=_path_of(ca_file).absolute() if ca_file else None,
        token=token,
        token_file=token_file,
        file=file,
        allow_plaintext=_allows_plaintext(allow_plaintext),
    )
    if url is None:
        url = DEFAULT_URL if file is None else file.url
    urls = credentials.parse_urls(url if isinstance(url, str) else ",".join(url))
    return NodeOrder(urls, credentials), credentials


def _allows_plaintext(argument: object) -> bool:
    if argument is None:
        return _getenv("KVGOSSIP_ALLOW_PLAINTEXT") == "true"
    if not isinstance(argument, bool):  # the text "false" would be true
        raise SettingError(f"allow_plaintext must be True or False, not {argument!r}")
    return argument


def _path_of(name: str | os.PathLike[str]) -> Path:
    return Path(hide_inline_secret(name)).expanduser()


def _getenv(name: str) -> str:
    return os.environ.get(name, "").strip()
