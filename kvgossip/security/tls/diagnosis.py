"""Explains why a certificate's files cannot be used, and gives a command that fixes them.

OpenSSL reports only an error code, and not the certificate that it concerns. The diagnosis runs after the
files have been refused, so it never changes which files are accepted. Upper-case file names in a command
are for the user to choose.

Source: X509_STORE_CTX_get_error(3).
"""

import re
from contextlib import suppress
from datetime import UTC, datetime
from ipaddress import IPv4Address, IPv6Address
from pathlib import Path
from shlex import quote
from typing import NamedTuple

from cryptography import x509
from cryptography.exceptions import UnsupportedAlgorithm
from cryptography.x509.oid import ExtendedKeyUsageOID, NameOID

from kvgossip.security.tls.certificate_authority import (
    IssuanceError,
    der_certificates,
    find_extension,
    load_key,
)
from kvgossip.security.tls.chain import Chain, is_root, issuer_serial_number, name_of, parse_certificate

NOT_YET_VALID = 9
_EXPIRED, _WRONG_PURPOSE, _UNKNOWN_ISSUER = 10, 26, (2, 18, 19, 20, 21)
_PKCS12_START = re.compile(rb"\x30(?:\x80|\x81.|\x82..|\x83...)\x02\x01\x03", re.DOTALL)
_USAGES = {
    ExtendedKeyUsageOID.CLIENT_AUTH: "client authentication",
    ExtendedKeyUsageOID.SERVER_AUTH: "server authentication",
}


class PemFile(NamedTuple):
    label: str
    """How messages refer to the file, such as ``tls-cert n1.pem``."""
    path: Path
    content: bytes


def diagnose_chain(
    cert: PemFile, key: PemFile, ca: PemFile | None = None, verify_code: int = 0
) -> str | None:
    """Return the cause of a refusal and its remedy, or None if no known cause applies.

    ``key`` is ``cert`` if one file holds both. ``verify_code`` is OpenSSL's result of verifying with ``ca``.
    """
    if ca is None or not verify_code:
        return (
            _certificate_format(cert, has_key=True)
            or _key_format(key)
            or (None if ca is None else _certificate_format(ca, has_key=False))
            or _wrong_order(cert, key)
        )
    ders = der_certificates(cert.content)
    if not ders or (leaf := parse_certificate(ders[0])) is None:
        return None
    chain, cause = Chain(leaf, cert.content, ca.content), None
    with suppress(ValueError, x509.DuplicateExtension, x509.UnsupportedGeneralNameType):
        if verify_code in _UNKNOWN_ISSUER:
            cause = _missing_issuer(chain, cert, ca)
        elif verify_code == _EXPIRED:
            cause = _expired_ca(chain, cert, ca)
        elif verify_code == NOT_YET_VALID:
            cause = describe_late_start(chain)
        elif verify_code == _WRONG_PURPOSE:
            cause = _missing_usage(chain, key)
    return cause and f"{cert.label} is not accepted by other nodes with {ca.label}: {cause}"


def describe_late_start(chain: Chain) -> str | None:
    """Say which certificate of the chain is not valid yet, if any."""
    last = chain.last_to_start()
    if last.not_valid_before_utc <= datetime.now(UTC):
        return None
    which = "it" if last == chain.leaf else f"its CA {name_of(last)}"
    return f"{which} is not valid until {last.not_valid_before_utc:%Y-%m-%d %H:%M:%S} UTC"


def describe_reissue(chain: Chain, cert: Path, ca: Path | None) -> str:
    """Return a clause for the remedy if renewing the first CA to expire is not enough."""
    if (bound := chain.bound_to(chain.first_to_expire())) is None:
        return ""
    return (
        f", and reissue {name_of(bound)} in {files_with(chain, bound, cert, ca)}, because it names the old"
        " certificate's serial number"
    )


def files_with(chain: Chain, certificate: x509.Certificate, cert: Path, ca: Path | None) -> str:
    """Name each file in which ``certificate`` must be replaced. A root counts only in the CA file."""
    is_needed = {
        cert: chain.is_presented(certificate) and not is_root(certificate),
        ca: chain.is_in_ca_file(certificate),
    }
    return " and ".join(str(path) for path in is_needed if is_needed[path])


def _certificate_format(file: PemFile, *, has_key: bool) -> str | None:
    if re.search(rb"-----BEGIN (?:TRUSTED |X509 )?CERTIFICATE-----", file.content):
        return None
    remedy = _conversion(file, "x509", "-nodes" if has_key else "-nokeys")
    return (
        f"{file.label} has no certificate in PEM form, which begins with -----BEGIN CERTIFICATE-----{remedy}"
    )


def _key_format(file: PemFile) -> str | None:
    if b"PRIVATE KEY-----" in file.content or not file.content.startswith(b"\x30"):
        return None
    return f"{file.label} has no private key in PEM form{_conversion(file, 'pkey', '-nodes')}"


def _conversion(file: PemFile, tool: str, option: str) -> str:
    """Return the remedy for a binary file, which starts with the ASN.1 SEQUENCE tag 0x30."""
    path = str(file.path)
    if _PKCS12_START.match(file.content):
        return (
            f": it is a PKCS#12 archive, so convert it with `openssl pkcs12 {quote(option)} -in {quote(path)}"
            " -out NEW.pem`, adding -legacy if its cipher is unsupported"
        )
    if file.content.startswith(b"\x30"):
        return (
            f": convert it from DER with `openssl {quote(tool)} -inform der -in {quote(path)} -out NEW.pem`"
        )
    return ""


def _wrong_order(cert: PemFile, key: PemFile) -> str | None:
    try:
        public_key = load_key(key.content).public_key()
    except IssuanceError, UnsupportedAlgorithm:
        return None
    for index, der in enumerate(der_certificates(cert.content)):
        with suppress(ValueError, UnsupportedAlgorithm):
            if (certificate := parse_certificate(der)) is None or certificate.public_key() != public_key:
                continue
            if index == 0:
                return None
            # A PKCS#12 archive starts with the certificate that belongs to its key.
            option = "-nodes" if key.path == cert.path else "-nokeys"
            return (
                f"{cert.label} is in the wrong order: the certificate that belongs to the key,"
                f" {name_of(certificate)}, must come first. Replace the file with the result of"
                f" `openssl pkcs12 -export -in {quote(str(cert.path))} -inkey {quote(str(key.path))} -passout"
                f" pass: | openssl pkcs12 {quote(option)} -passin pass: -out NEW.pem`"
            )
    return None


def _missing_issuer(chain: Chain, cert: PemFile, ca: PemFile) -> str | None:
    top = chain.final_path()[-1]
    issuer = name_of(top, issuer=True)
    if is_root(top):
        if chain.is_in_ca_file(top):
            return None
        return f"it is self-signed; use one from that CA, or trust it with {_append(str(cert.path), ca)}"
    if (serial_number := issuer_serial_number(top)) is not None:
        issuer += f" with the serial number {serial_number:X}"
    if chain.is_in_ca_file(top):
        return (
            f"that file has the intermediate CA {name_of(top)}, but must lead to a root; add the certificate"
            f" of {issuer} with {_append('ISSUER.pem', ca)}"
        )
    presented = filter(None, map(parse_certificate, der_certificates(cert.content)))
    if any(is_root(other) and other.subject == top.issuer for other in presented):
        return f"that file lacks its root CA {issuer}; to trust that CA, run {_append('ISSUER.pem', ca)}"
    return (
        f"neither file has {issuer}, which signed {name_of(top)}. If that is an intermediate CA, complete the"
        f" chain with {_append('ISSUER.pem', cert)}. If it is a root that you trust, run"
        f" {_append('ISSUER.pem', ca)}"
    )


def _expired_ca(chain: Chain, cert: PemFile, ca: PemFile) -> str | None:
    first = chain.first_to_expire()
    if first == chain.leaf or first.not_valid_after_utc > datetime.now(UTC):
        return None
    return (
        f"its CA {name_of(first)} expired on {first.not_valid_after_utc:%Y-%m-%d}; add that CA's renewed"
        f" certificate with {_append('RENEWED.pem', ca if chain.is_in_ca_file(first) else cert)}"
        + describe_reissue(chain, cert.path, ca.path)
    )


def _missing_usage(chain: Chain, key: PemFile) -> str | None:
    for certificate in reversed(chain.final_path()):
        usages = find_extension(certificate, x509.ExtendedKeyUsage)
        missing = " or ".join(text for oid, text in _USAGES.items() if usages and oid not in usages)
        if not missing:
            continue
        if certificate != chain.leaf:
            return (
                f"its CA {name_of(certificate)} may not sign for {missing}; give the node a --peer-tls-cert"
                " from another CA, such as the one that `kvgossip certs DIR NODE` creates"
            )
        return (
            f"it is not valid for {missing}, and nodes are both clients and servers; set --peer-tls-cert to"
            f" one that is, or have your CA sign the request from {_signing_request(certificate, key)}"
        )
    return None


def _signing_request(certificate: x509.Certificate, key: PemFile) -> str:
    common_names = certificate.subject.get_attributes_for_oid(NameOID.COMMON_NAME)
    subject = "/CN=" + re.sub(r"[/+\\]", r"\\\g<0>", str(common_names[0].value) if common_names else "node")
    names = ",".join(
        f"{'IP' if isinstance(name.value, IPv4Address | IPv6Address) else 'DNS'}:{name.value}"
        for name in find_extension(certificate, x509.SubjectAlternativeName) or ()
        if isinstance(name, x509.DNSName | x509.IPAddress)
    )
    return (
        f"`openssl req -new -key {quote(str(key.path))} -subj {quote(subject)} -out NEW.csr"
        " -addext extendedKeyUsage=serverAuth,clientAuth"
        + (f" -addext {quote(f'subjectAltName={names}')}`" if names else "`")
    )


def _append(source: str, file: PemFile) -> str:
    """Return a command that appends a certificate, even if the file's last line has no line ending."""
    return f"`(echo; openssl x509 -in {quote(source)}) >> {quote(str(file.path))}`"
