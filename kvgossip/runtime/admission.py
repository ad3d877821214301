"""Decides which hosts a node admits as peers and as clients.

A node trusts its own host. Another host must prove who it is, unless the operator has opted out:

    another host may            if the node has                     or with
    join as a peer              a secret, or requires a CA          --open-peers
    use a client port           accounts                            --open-clients
    send a token or password    TLS on that connection              --tls allow

A peer bypasses the accounts, so a node that has accounts and cannot authenticate peers admits none at all.

A client's host and encryption are looked at once, when it connects. A node may gain accounts while it runs,
when its cluster replicates them, but never loses them. A connection without restrictions thus never gets any.
"""

from asyncio import BaseTransport
from collections.abc import Callable
from enum import Enum
from typing import NamedTuple

from kvgossip.runtime.addresses.address_discovery import is_within_host
from kvgossip.runtime.addresses.endpoint import Endpoint
from kvgossip.runtime.settings import Settings
from kvgossip.runtime.transport.rejection_messages import ACCOUNTS_WITHOUT_SECRET, REMOTE_PEER_WITHOUT_SECRET

_SECURE_REMEDY = (
    "set up a new cluster with `kvgossip init` and `kvgossip invite`, or give a running one {}"
    " (docs/operations/security.md)"
)
_CLIENTS_REMEDY = (
    f"{_SECURE_REMEDY.format('TLS and accounts')}; to give full access to every host that reaches the port,"
    " start the node with --open-clients (KVGOSSIP_OPEN_CLIENTS=true)"
)
_PLAINTEXT_REMEDY = (
    f"{_SECURE_REMEDY.format('TLS')}; if you trust the network, start the node with --tls allow"
    " (KVGOSSIP_TLS=allow)"
)
_PEERS_REMEDY = (
    f"{_SECURE_REMEDY.format('a --secret-file')}; to let every node that reaches the peer port join, start"
    " this one with --open-peers (KVGOSSIP_OPEN_PEERS=true)"
)


class ClientRefusal(Enum):
    """Why a client is not served. The value is the message for it."""

    OTHER_HOST = f"this node has no accounts, so it serves only its own host: {_CLIENTS_REMEDY}"
    ACCOUNTS_PENDING = (
        "this node has not synced with its cluster, and serves other hosts only once it has the cluster's"
        f" accounts; try another node. If the cluster has none, {_CLIENTS_REMEDY}"
    )
    PLAINTEXT = f"this node accepts no token or password in plaintext from another host: {_PLAINTEXT_REMEDY}"


class Restrictions(NamedTuple):
    """What a client's connection rules out."""

    awaits_accounts: bool = False
    """It is served only once the node has accounts."""
    forbids_credentials: bool = False
    """It must not carry a token or a password."""


NO_RESTRICTIONS = Restrictions()


class ClientAdmission:
    """``is_joining`` tells whether the node has yet to get its cluster's data."""

    def __init__(
        self, settings: Settings, *, has_accounts: Callable[[], bool], is_joining: Callable[[], bool]
    ) -> None:
        self._settings = settings
        self._has_accounts = has_accounts
        self._is_joining = is_joining

    def refuse_peer(self, is_on_this_host: bool) -> str | None:
        """Return why such a peer gets no link, in words for both nodes, or None if the handshake decides."""
        if self._settings.authenticates_peers or self._settings.open_peers:
            return None
        if self._has_accounts():
            return ACCOUNTS_WITHOUT_SECRET
        return None if is_on_this_host else REMOTE_PEER_WITHOUT_SECRET

    def refuse_join(self, target: Endpoint) -> str | None:
        """Return why the node would refuse the peer that an operator has named, or None."""
        if self.refuse_peer(target.is_loopback) is None:
            return None
        rule = (
            "accepts no peer, which would bypass its accounts"
            if self._has_accounts()
            else "joins no other host"
        )
        return f"this node has no cluster secret, so it {rule}: {_PEERS_REMEDY}"

    def restrict(self, transport: BaseTransport) -> Restrictions:
        """Return the restrictions of a client that has just connected, or ``NO_RESTRICTIONS`` itself."""
        if is_within_host(transport.get_extra_info("peername"), transport.get_extra_info("sockname")):
            return NO_RESTRICTIONS
        return self._restrict_other_host(is_encrypted=transport.get_extra_info("ssl_object") is not None)

    def refuse_client(self, restrictions: Restrictions, *, has_credentials: bool) -> ClientRefusal | None:
        """Return why a request on a connection with these ``restrictions`` is not served now, or None."""
        has_accounts = self._has_accounts()
        if restrictions.awaits_accounts and not has_accounts:
            may_get_accounts = self._settings.secret_file is not None and self._is_joining()
            return ClientRefusal.ACCOUNTS_PENDING if may_get_accounts else ClientRefusal.OTHER_HOST
        # A demand to authenticate would only make the client send its credentials.
        if restrictions.forbids_credentials and (has_credentials or has_accounts):
            return ClientRefusal.PLAINTEXT
        return None

    def explain_closed_ports(self) -> str | None:
        """Return a warning if client ports listen on the network, but no other host can use them."""
        settings = self._settings
        addresses = (settings.listen, settings.redis_listen)
        ports = [address for address in addresses if address and not Endpoint.parse(address).is_loopback]
        restrictions = self._restrict_other_host(is_encrypted=settings.tls_cert is not None)
        refusal = self.refuse_client(restrictions, has_credentials=False)
        if not ports or refusal is None:
            return None
        return f"every other host is refused at {' and '.join(ports)}, because {refusal.value}"

    def _restrict_other_host(self, *, is_encrypted: bool) -> Restrictions:
        restrictions = Restrictions(
            awaits_accounts=not (self._has_accounts() or self._settings.open_clients),
            forbids_credentials=not is_encrypted and self._settings.tls != "allow",
        )
        return restrictions if any(restrictions) else NO_RESTRICTIONS
