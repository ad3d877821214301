"""The names by which clients may call this node (``api/http/cors.py`` says what for).

They are: any IP address and ``localhost``, the host name of the machine, the hosts in ``listen``,
``advertise_api``, ``allow_host`` and ``allow_origin``, and the names in the certificate of the node, where
``*`` stands for one label.
"""

from collections.abc import Collection
from socket import gethostname

from kvgossip.runtime.addresses.endpoint import Endpoint
from kvgossip.runtime.addresses.origin import Host
from kvgossip.runtime.node import Node

_REMEMBERED_MAX = 256


class AllowedHosts:
    """The names of one node."""

    def __init__(self, node: Node) -> None:
        self._node = node
        settings = node.settings
        endpoints = [settings.listen, *([settings.advertise_api] if settings.advertise_api else [])]
        self._names = {
            _plain(name)
            for name in (
                gethostname(),
                *(Endpoint.parse(text).host for text in endpoints),
                *settings.allow_host,
                *(origin.name for origin in settings.allowed_origins),
            )
        }
        self._certified: Collection[str] = ()
        self._judged: dict[str, bool] = {}
        """What was found of the latest values of ``Host``."""

    @property
    def are_checked(self) -> bool:
        """True if a request by another name is refused, although it only reads."""
        return self._node.guard is not None or self._node.settings.tls_cert is not None

    def has(self, authority: str) -> bool:
        """True if ``authority``, a host with or without a port, names this node."""
        certified = self._read_certificate()
        if certified != self._certified:
            self._certified = certified
            self._judged.clear()
        is_own = self._judged.get(authority)
        if is_own is None:
            if len(self._judged) >= _REMEMBERED_MAX:
                self._judged.clear()
            is_own = self._judged[authority] = self._judge(authority)
        return is_own

    def _judge(self, authority: str) -> bool:
        if authority.startswith("["):
            return True  # an IPv6 address, perhaps with a zone
        host = Host.parse(authority)
        if host is None:
            return False
        _, _, behind = host.name.partition(".")
        certified = {_plain(name) for name in self._certified}
        return host.is_fixed or host.name in self._names | certified or f"*.{behind}" in certified

    def _read_certificate(self) -> Collection[str]:
        """The names in the certificate that is in use now."""
        tls = self._node.client_tls
        return () if tls is None else tls.names


def _plain(name: str) -> str:
    return name.lower().removesuffix(".")
