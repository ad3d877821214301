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
    CERTIFICATE_IS_MISSING,
    CERTIFICATE_IS_WANTED,
    TLS_IS_MISSING,
)
from kvgossip.security.tls.contexts import PortTls


class TlsSign(Enum):
    """The values begin a nonce, and have eight bytes."""

    ANY = b"tls-any\x01"
    """TLS, with any certificate."""
    AUTHORITY = b"tls-ca\x00\x01"
    """TLS, and other nodes need a certificate of one authority."""
    PLAIN = b"no-tls\x00\x01"
    """No TLS, because the node has neither a secret nor a certificate."""

    @staticmethod
    def of(tls: PortTls | None) -> "TlsSign":
        """That of a node with ``tls`` on its port for other nodes."""
        if tls is None:
            return TlsSign.PLAIN
        return TlsSign.ANY if tls.takes_any_certificate else TlsSign.AUTHORITY

    @staticmethod
    def read(nonce: bytes) -> "TlsSign | None":
        """That of the node that made ``nonce``; None for a release before 0.3.0."""
        return next((sign for sign in TlsSign if nonce.startswith(sign.value)), None)


def why_refused(mine: TlsSign, theirs: TlsSign | None) -> str:
    """Why a node that requires TLS has no link with one that came without."""
    if mine is TlsSign.AUTHORITY and theirs in (TlsSign.ANY, TlsSign.AUTHORITY):
        return CERTIFICATE_IS_MISSING
    return CERTIFICATE_IS_WANTED if theirs is TlsSign.AUTHORITY else TLS_IS_MISSING


def how_to_encrypt(mine: TlsSign, theirs: TlsSign | None) -> str:
    """What to do if a node that uses TLS has a link without it."""
    if theirs is TlsSign.AUTHORITY:
        return CERTIFICATE_IS_WANTED if mine is TlsSign.ANY else "compare --tls-ca on both"
    if mine is TlsSign.AUTHORITY:
        return CERTIFICATE_IS_MISSING
    return "it has no secret; give it --secret-file"
