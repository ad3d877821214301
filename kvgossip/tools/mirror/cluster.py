"""One side of a mirror: the nodes of a cluster and its credentials."""

from dataclasses import dataclass
from pathlib import Path

from kvgossip.address import format_address
from kvgossip.client.nodes.credentials import ClientCredentials, SettingNames, find_token
from kvgossip.client.nodes.credentials_file import CredentialsFile
from kvgossip.terminal.exit_code import usage_error
from kvgossip.tools.remote.nodes import Nodes


@dataclass(frozen=True, slots=True)
class Cluster:
    """Connection settings. ``KVGOSSIP_TOKEN`` is ignored, so that no cluster receives the other's token."""

    flag: str
    """``--from`` or ``--to``, for error messages."""
    urls: str | None
    timeout_s: float
    ca_file: Path | None = None
    token_file: Path | None = None
    credentials_file: Path | None = None
    """Supplies what the other settings do not."""
    allow_plaintext: bool = False

    def addresses(self) -> set[str]:
        order = self.nodes().node_order
        urls = set(order.urls).difference(order.local_guesses)
        return {format_address(url.host, url.port) + url.path for url in urls}

    def nodes(self) -> Nodes:
        """Return the settings, with freshly read credentials. Raises ``SettingError``."""
        flag, urls, file = self.flag, self.urls, None
        names = SettingNames(flag, f"{flag}-ca-file FILE", f"{flag}-token-file FILE", "--allow-plaintext")
        if self.credentials_file is not None:
            file = CredentialsFile.read(self.credentials_file)
            file = file._replace(
                url="" if urls else file.url,
                token="" if self.token_file else file.token,
                ca="" if self.ca_file else file.ca,
            )
            urls = urls or file.url
        if urls is None:
            raise usage_error(
                f"name that cluster's nodes with {flag} URL, or with {flag}-credentials-file FILE"
            )
        credentials = ClientCredentials(
            names,
            ca_file=self.ca_file,
            token=find_token(self.token_file, ""),
            file=file,
            allow_plaintext=self.allow_plaintext,
        )
        return Nodes(urls, self.timeout_s, credentials=credentials)
