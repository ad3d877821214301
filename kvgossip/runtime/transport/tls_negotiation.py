"""What a node says of its TLS when a connection opens, and which links may do without.

While a cluster turns on TLS or a CA, some nodes cannot open a TLS connection to each other. So a node that
does not require TLS opens links without it too. Whoever can break connections could make use of that: break
each try with TLS, and read the link that follows. So the nonce of a node begins with a *sign* of its TLS.
Both nonces are under the proofs of the secret, so nobody in between can change a sign. If both nodes take any
certificate, and a connection without TLS arrives all the same, something in between has broken TLS: they
refuse each other.
"""

from enum import Enum

from kvgossip.runtime.transport.rejection_messages import (
    PEER_LACKS_CERTIFICATE,
    PEER_LACKS_TLS,
    PEER_REQUIRES_CERTIFICATE,
)
from kvgossip.security.tls.contexts import PortTls


class TlsMode(Enum):
    """The values begin a nonce, and have eight bytes."""

    ANY = b"tls-any\x01"
    """TLS, with any certificate."""
    AUTHORITY = b"tls-ca\x00\x01"
    """TLS, and other nodes need a certificate of one authority."""
    PLAIN = b"no-tls\x00\x01"
    """No TLS, because the node has neither a secret nor a certificate."""

    @staticmethod
    def from_config(tls: PortTls | None) -> "TlsMode":
        """That of a node with ``tls`` on its port for other nodes."""
        if tls is None:
            return TlsMode.PLAIN
        return TlsMode.ANY if tls.accepts_any_certificate else TlsMode.AUTHORITY

    @staticmethod
    def from_nonce(nonce: bytes) -> "TlsMode | None":
        """That of the node that made ``nonce``; None for a release before 0.3.0."""
        return next((mode for mode in TlsMode if nonce.startswith(mode.value)), None)


def plaintext_rejection_reason(local: TlsMode, remote: TlsMode | None) -> str:
    """Why a node that requires TLS has no link with one that came without."""
    if local is TlsMode.AUTHORITY and remote in (TlsMode.ANY, TlsMode.AUTHORITY):
        return PEER_LACKS_CERTIFICATE
    return PEER_REQUIRES_CERTIFICATE if remote is TlsMode.AUTHORITY else PEER_LACKS_TLS


def encryption_remedy(local: TlsMode, remote: TlsMode | None) -> str:
    """What to do if a node that uses TLS has a link without it."""
    if remote is TlsMode.AUTHORITY:
        return PEER_REQUIRES_CERTIFICATE if local is TlsMode.ANY else "compare --tls-ca on both"
    if local is TlsMode.AUTHORITY:
        return PEER_LACKS_CERTIFICATE
    return "it has no secret; give it --secret-file"
