"""Advertises a node's TLS mode in the handshake, to prevent downgrade attacks.

While a cluster migrates to TLS or to a CA, some pairs of nodes cannot connect over TLS. A node that does not
require TLS therefore falls back to plaintext. An attacker could force that fallback by disrupting every TLS
attempt. To detect this, each handshake nonce starts with the node's TLS mode, which the handshake's MACs
protect. If both nodes accept any certificate, TLS should have succeeded, so they reject a plaintext
connection.

The handshake has no spare field, so a node announces other features in its 32-byte nonce too. A relay cannot
strip these markers, because the MACs cover the nonces:

    bytes  0-7   the TLS mode
    bytes  8-11  ``CHANNEL_BINDING_MARKER`` over TLS, and otherwise random
    bytes 12-23  random
    bytes 24-31  ``DIALER_NONCE_SUFFIX`` from the side that dialed, and otherwise random
"""

from enum import Enum

from kvgossip.runtime.transport.rejection_messages import (
    PEER_LACKS_CERTIFICATE,
    PEER_LACKS_TLS,
    PEER_REQUIRES_CERTIFICATE,
)
from kvgossip.security.tls.contexts import PortTls

CHANNEL_BINDING_MARKER = b"cb\x00\x01"
"""Says that the sender's MAC can cover the TLS session. In release 0.3.0, it covers only the certificate.

One in 2**32 nonces of an older release contains it by chance. That handshake fails, and the retry succeeds.
"""
_CHANNEL_BINDING_OFFSET = 8
DIALER_NONCE_SUFFIX = b"plain\x00\x01\x02"
"""Without this suffix, release 0.3.0 mistakes the dialer for a node of release 0.1.0."""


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


def with_feature_markers(nonce: bytes, *, is_dialer: bool, is_encrypted: bool) -> bytes:
    """Overwrite parts of ``nonce``, which starts with the TLS mode, with this release's markers."""
    if is_dialer:
        nonce = nonce[: -len(DIALER_NONCE_SUFFIX)] + DIALER_NONCE_SUFFIX
    if is_encrypted:
        marker_end = _CHANNEL_BINDING_OFFSET + len(CHANNEL_BINDING_MARKER)
        nonce = nonce[:_CHANNEL_BINDING_OFFSET] + CHANNEL_BINDING_MARKER + nonce[marker_end:]
    return nonce


def supports_channel_binding(nonce: bytes) -> bool:
    return nonce.startswith(CHANNEL_BINDING_MARKER, _CHANNEL_BINDING_OFFSET)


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
