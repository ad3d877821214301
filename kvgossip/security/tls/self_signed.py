"""The certificate that a node makes for its links if nobody gives it one. Each start makes another.

Nobody needs to trust it. Two nodes prove the secret of their cluster to each other, and the proof covers the
certificate of the connection (``runtime/transport/handshake.py``). So it says nothing about the node and never
ends. There is nothing to renew, and the key is never in a file system.

Python reads a certificate and its key only by the names of files. Here these are pipes, which ``/dev/fd``
names: what was read from a pipe is gone.

Sources: an end that never comes, RFC 5280, section 4.1.2.5; what fits into a pipe at once, pipe(7).
"""

from datetime import UTC, datetime
from hashlib import sha256

from kvgossip.security.tls.certificate import Certificate, CertificateError, ServerContext, new_client_context
from kvgossip.security.tls.pipes import FD_DIRECTORY, pipe_path

_NOT_BEFORE = datetime(1970, 1, 1, tzinfo=UTC)
_NOT_AFTER = datetime(9999, 12, 31, 23, 59, 59, tzinfo=UTC)


def make_self_signed() -> Certificate:
    """Takes some 50 ms, most of them to load the library. Raises ``CertificateError``."""
    from cryptography import x509  # only nodes that need it pay for it
    from cryptography.hazmat.primitives.asymmetric import ec
    from cryptography.hazmat.primitives.hashes import SHA256
    from cryptography.hazmat.primitives.serialization import Encoding, NoEncryption, PrivateFormat

    key = ec.generate_private_key(ec.SECP256R1())
    name = x509.Name([x509.NameAttribute(x509.NameOID.COMMON_NAME, "kvgossip")])
    certificate = (
        x509.CertificateBuilder(issuer_name=name, subject_name=name, public_key=key.public_key())
        .serial_number(x509.random_serial_number())
        .not_valid_before(_NOT_BEFORE)
        .not_valid_after(_NOT_AFTER)
        .sign(key, SHA256())
    )
    server = ServerContext()
    with (
        pipe_path(certificate.public_bytes(Encoding.PEM)) as certificate_path,
        pipe_path(key.private_bytes(Encoding.PEM, PrivateFormat.PKCS8, NoEncryption())) as key_path,
    ):
        try:
            server.load_cert_chain(certificate_path, key_path)
        except OSError as error:
            raise CertificateError(
                f"this node cannot create a certificate for its peer connections, because {FD_DIRECTORY} cannot be"
                f" read ({error.strerror}): mount it, or give the node a --peer-tls-cert"
            ) from None
    server.certificate_hash = sha256(certificate.public_bytes(Encoding.DER)).digest()
    return Certificate(server, new_client_context(), _NOT_BEFORE.timestamp(), _NOT_AFTER.timestamp())
