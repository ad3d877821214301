"""One side of a mirror: the nodes of a cluster and its credentials."""

from dataclasses import dataclass
from pathlib import Path

from kvgossip.address import format_address
from kvgossip.cli.flags.nodes import Nodes
from kvgossip.client.nodes.credentials import ClientCredentials, SettingNames, find_token


@dataclass(frozen=True, slots=True)
class Cluster:
    """Connection settings. ``KVGOSSIP_TOKEN`` is ignored, so that no cluster receives the other's token."""

    flag: str
    """``--from`` or ``--to``, for error messages."""
    urls: str
    timeout_s: float
    ca_file: Path | None = None
    token_file: Path | None = None

    def nodes(self) -> list[Nodes]:
        """Return the settings of each node, with freshly read credentials. Raises ``SettingError``."""
        names = SettingNames(
            url=self.flag, ca_file=f"{self.flag}-ca-file FILE", token=f"{self.flag}-token-file FILE"
        )
        credentials = ClientCredentials(names, ca_file=self.ca_file, token=find_token(self.token_file, ""))
        return Nodes(self.urls, self.timeout_s, credentials=credentials).split()

    def addresses(self) -> set[str]:
        urls = [node.node_order.first for node in self.nodes()]
        return {format_address(url.host, url.port) + url.path for url in urls}
