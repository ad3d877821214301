"""What failover needs to know about a client's connection, and what it concludes from that."""

from collections.abc import Callable, Sequence
from dataclasses import dataclass
from typing import Protocol

from kvgossip.model.pubsub import TopicKind
from kvgossip.runtime.addresses.endpoint import Endpoint


@dataclass(slots=True)
class SentinelUse:
    follows_discovery: bool = False
    """True if the connection was opened right after its host was sent to this node."""
    came_to_master: bool = False
    """True if it was opened while this node was the shared master, or may have been taken for it."""
    has_sentinel_host: bool = False
    """True if it was opened soon after its host asked any node for the master."""
    has_waited: bool = False
    """True if it was accepted right after the node's start or a pause."""
    is_undecided: bool = False
    """True if it was opened while this node named another, and may yet turn out to be for discovery."""
    is_sentinel_connection: bool = False
    last_discovery: tuple[bytes, Endpoint] | None = None
    """The service that was last asked for on this connection, and the response."""

    @property
    def follows_master(self) -> bool:
        """True if the connection may be a Sentinel client's, which belongs at the master."""
        return self.follows_discovery or self.came_to_master

    def become_sentinel_connection(self) -> None:
        """Keep the connection open when Sentinel clients are moved, so that it learns where they go."""
        self.is_sentinel_connection = True
        self.follows_discovery = self.came_to_master = False


class Client(Protocol):
    sentinel: SentinelUse
    address: tuple[str, int]
    local_address: tuple[str, int]
    connected_s: float
    topics: dict[TopicKind, dict[bytes, None]]
    patterns: dict[bytes, Callable[[bytes], object]]
    subscription_count: int
    labels: dict[str, bytes]

    def send_messages(self, messages: Sequence[bytes]) -> bool: ...

    def divert(self) -> None:
        """Close the connection, so that the client discovers again."""
