"""Advertises a node's TLS mode in the handshake, to prevent downgrade attacks.

While a cluster migrates to TLS or to a CA, some pairs of nodes cannot connect over TLS. A node that does not
require TLS therefore falls back to plaintext. An attacker could force that fallback by disrupting every TLS
attempt. To detect this, each handshake nonce starts with the node's TLS mode, which the handshake's MACs
protect. If both nodes accept any certificate, TLS should have succeeded, so they reject a plaintext
connection.
"""

from enum import Enum

from kvgossip.runtime.transport.rejection_messages import (
    PEER_LACKS_CERTIFICATE,
    PEER_LACKS_TLS,
    PEER_REQUIRES_CERTIFICATE,
)
from kvgossip.security.tls.contexts import PortTls


class TlsMode(Enum):
    """A node's TLS configuration, encoded as the first eight bytes of its nonce."""

    ANY = b"tls-any\x01"
    """TLS, with any certificate."""
    AUTHORITY = b"tls-ca\x00\x01"
    """TLS, and peers must present a certificate signed by the configured CA."""
    PLAIN = b"no-tls\x00\x01"
    """No TLS, because the node has neither a secret nor a certificate."""

    @staticmethod
    def from_config(tls: PortTls | None) -> "TlsMode":
        """Return the mode of a node whose peer port uses ``tls``."""
        if tls is None:
            return TlsMode.PLAIN
        return TlsMode.ANY if tls.accepts_any_certificate else TlsMode.AUTHORITY

    @staticmethod
    def from_nonce(nonce: bytes) -> "TlsMode | None":
        """Return the mode encoded in ``nonce``, or None for a release before 0.3.0."""
        return next((mode for mode in TlsMode if nonce.startswith(mode.value)), None)


def plaintext_rejection_reason(local: TlsMode, remote: TlsMode | None) -> str:
    """Explain why a node that requires TLS rejects a peer that connected without it."""
    if local is TlsMode.AUTHORITY and remote in (TlsMode.ANY, TlsMode.AUTHORITY):
        return PEER_LACKS_CERTIFICATE
    return PEER_REQUIRES_CERTIFICATE if remote is TlsMode.AUTHORITY else PEER_LACKS_TLS


def encryption_remedy(local: TlsMode, remote: TlsMode | None) -> str:
    """Return the fix for a plaintext link on a node that supports TLS."""
    if remote is TlsMode.AUTHORITY:
        return PEER_REQUIRES_CERTIFICATE if local is TlsMode.ANY else "compare --tls-ca on both"
    if local is TlsMode.AUTHORITY:
        return PEER_LACKS_CERTIFICATE
    return "it has no secret; give it --secret-file"
