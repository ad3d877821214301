"""Decides which hosts a node admits as peers and as clients."""

from collections.abc import Callable

from kvgossip.runtime.settings import Settings
from kvgossip.runtime.transport.rejection_messages import ACCOUNTS_WITHOUT_SECRET, REMOTE_PEER_WITHOUT_SECRET


class Admission:
    """``has_accounts`` may become true while the node runs, when its cluster replicates its accounts."""

    def __init__(self, settings: Settings, *, has_accounts: Callable[[], bool]) -> None:
        self._settings = settings
        self._has_accounts = has_accounts

    def refuse_peer(self, is_on_this_host: bool) -> str | None:
        """Return why such a peer gets no link, or None if the handshake decides."""
        if self._settings.authenticates_peers or self._settings.open_peers:
            return None
        if self._has_accounts():
            return ACCOUNTS_WITHOUT_SECRET
        return None if is_on_this_host else REMOTE_PEER_WITHOUT_SECRET
