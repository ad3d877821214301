"""The allowlist for the ``Host`` header, which prevents DNS rebinding (``api/http/cors.py``).

It allows any IP address, ``localhost``, the machine's host name, the hosts in ``listen``, ``advertise_api``,
``allow_host`` and ``allow_origin``, and the names in the node's certificate, where ``*`` matches one label.
"""

from collections.abc import Collection
from socket import gethostname

from kvgossip.runtime.addresses.endpoint import Endpoint
from kvgossip.runtime.addresses.origin import Host
from kvgossip.runtime.node import Node

_CACHE_SIZE_MAX = 256


class AllowedHosts:
    """The host names under which clients may address a node."""

    def __init__(self, node: Node) -> None:
        self._node = node
        settings = node.settings
        endpoints = [settings.listen, *([settings.advertise_api] if settings.advertise_api else [])]
        self._names = {
            _normalize(name)
            for name in (
                gethostname(),
                *(Endpoint.parse(text).host for text in endpoints),
                *settings.allow_host,
                *(origin.name for origin in settings.allowed_origins),
            )
        }
        self._certificate_names: Collection[str] = ()
        self._cache: dict[str, bool] = {}
        """Results for recent ``Host`` values."""

    @property
    def is_enforced(self) -> bool:
        """True if the node has accounts (``guard``) or TLS, so that even reads need an allowed host name."""
        return self._node.guard is not None or self._node.settings.tls_cert is not None

    def allows(self, authority: str) -> bool:
        """True if ``authority``, a host with or without a port, names this node."""
        certificate_names = self._current_certificate_names()
        if certificate_names != self._certificate_names:
            self._certificate_names = certificate_names
            self._cache.clear()
        is_allowed = self._cache.get(authority)
        if is_allowed is None:
            if len(self._cache) >= _CACHE_SIZE_MAX:
                self._cache.clear()
            is_allowed = self._cache[authority] = self._matches(authority)
        return is_allowed

    def _matches(self, authority: str) -> bool:
        if authority.startswith("["):
            return True  # an IPv6 address, perhaps with a zone
        host = Host.parse(authority)
        if host is None:
            return False
        _, _, parent_domain = host.name.partition(".")
        certificate_names = {_normalize(name) for name in self._certificate_names}
        return (
            host.is_rebinding_safe
            or host.name in self._names | certificate_names
            or f"*.{parent_domain}" in certificate_names
        )

    def _current_certificate_names(self) -> Collection[str]:
        tls = self._node.client_tls
        return () if tls is None else tls.names


def _normalize(name: str) -> str:
    return name.lower().removesuffix(".")
