"""Nodes, clients and ``certs`` read the PEM files that OpenSSL reads, and refuse damaged blocks."""

import re
import ssl
from base64 import b64decode, encodebytes
from codecs import BOM_UTF8
from textwrap import indent

import pytest

from kvgossip.client.errors import SettingError
from kvgossip.client.nodes.credentials import ClientCredentials
from kvgossip.security.tls.certificate import Certificate, CertificateError, CertificateFiles, _test_handshake
from kvgossip.security.tls.certificate_authority import IssuanceError, load_certificate, load_key
from kvgossip.security.tls.pipes import pipe_path
from tests.security.certificates import authority, write_authority, write_pair
from tests.suites import cases

TRUST_BOTH_SIDES = bytes.fromhex("3016301406082b0601050507030106082b06010505070302")
REJECT_SERVERS = bytes.fromhex("300ca00a06082b06010505070301")
EC_PARAMETERS = b"-----BEGIN EC PARAMETERS-----\nBggqhkjOPQMBBw==\n-----END EC PARAMETERS-----\n"


def trusted(pem, settings=TRUST_BOTH_SIDES):
    block = b"-----BEGIN TRUSTED CERTIFICATE-----\n%b-----END"
    pem = re.sub(
        rb"-----BEGIN CERTIFICATE-----([^-]+)-----END",
        lambda found: block % encodebytes(b64decode(found[1]) + settings),
        pem,
    )
    return pem.replace(b"END CERT", b"END TRUSTED CERT")


VARIANTS = {
    "utf-8": lambda pem: "# Zürich\n".encode() + pem + "# Genève\n".encode(),
    "latin-1": lambda pem: b"# Z\xfcrich\n" + pem,
    "bom": lambda pem: BOM_UTF8 + pem.replace(b"\n", b"\r\n"),
    "bag": lambda pem: b"Bag Attributes\n    friendlyName: \xe9\nKey Attributes: <No Attributes>\n" + pem,
    "trusted": trusted,
    "old-label": lambda pem: pem.replace(b" CERTIFICATE", b" X509 CERTIFICATE"),
    "parameters": lambda pem: EC_PARAMETERS + pem + EC_PARAMETERS,
    "begin": lambda pem: b"# Copy from -----BEGIN CERTIFICATE----- to -----END CERTIFICATE-----\n" + pem,
    "lone-begin": lambda pem: b"# It starts with -----BEGIN PRIVATE KEY-----\n" + pem,
    "commented-out": lambda pem: indent(authority("two").cert_pem.bytes().decode(), "# ").encode() + pem,
    "trailing-spaces": lambda pem: pem.replace(b"\n", b" \n"),
}


def connect(files, **trust):
    context = ClientCredentials(**trust).tls_context
    context.check_hostname = False
    assert context.cert_store_stats()["x509"] == 1
    _test_handshake(Certificate.load(files).server, context, files)


@cases("variant", VARIANTS, quick=2)
def test_files_that_openssl_accepts_work(tmp_path, variant):
    (cert, key), ca, both = write_pair(tmp_path), write_authority(tmp_path), tmp_path / "both.pem"
    original = load_certificate(cert.read_bytes())
    for path in (cert, key, ca):
        path.write_bytes(VARIANTS[variant](path.read_bytes()))
    both.write_bytes(key.read_bytes() + cert.read_bytes())
    for pair in ((cert, key), (both, both)):
        ssl.create_default_context(cafile=ca).load_cert_chain(*pair)
        Certificate.load(CertificateFiles(*pair, ca))
        connect(CertificateFiles(*pair), ca_file=ca)
        connect(CertificateFiles(*pair), pinned_certificate=pair[0])
        assert load_certificate(pair[0].read_bytes()) == original
        assert load_key(pair[1].read_bytes()).public_key() == original.public_key()
    with pipe_path(ca.read_bytes()) as pipe:
        connect(CertificateFiles(both), ca_file=tmp_path / pipe)


def test_an_indented_example_is_no_certificate(tmp_path):
    (cert, key), ca = write_pair(tmp_path), write_authority(tmp_path)
    example = b"Format:\n  -----BEGIN CERTIFICATE-----\n  MIIB...\n  -----END CERTIFICATE-----\n"
    for path in (cert, ca):
        path.write_bytes(example + path.read_bytes())
    connect(CertificateFiles(cert, key), ca_file=ca)
    connect(CertificateFiles(cert, key), pinned_certificate=cert)


def test_a_ca_that_is_marked_as_rejected_is_not_trusted(tmp_path):
    pair, ca = write_pair(tmp_path), write_authority(tmp_path)
    ca.write_bytes(trusted(ca.read_bytes(), REJECT_SERVERS))
    with pytest.raises(CertificateError, match="certificate rejected"):
        Certificate.load(CertificateFiles(*pair, ca))
    with pytest.raises(CertificateError, match="certificate rejected"):
        connect(CertificateFiles(*pair), ca_file=ca)


@pytest.mark.parametrize("variant", ["utf-8", "trusted"])
@pytest.mark.parametrize("damage", [lambda pem: pem[:300], lambda pem: pem[:200] + pem[290:]])
def test_a_damaged_block_is_refused(tmp_path, variant, damage):
    pair, ca = write_pair(tmp_path), write_authority(tmp_path)
    ca.write_bytes(damage(VARIANTS[variant](ca.read_bytes())))
    with pytest.raises(CertificateError, match=r"tls-ca .* truncated or corrupt"):
        Certificate.load(CertificateFiles(*pair, ca))
    with pytest.raises(SettingError, match=r"ca-file .* truncated or corrupt"):
        connect(CertificateFiles(*pair), ca_file=ca)
    with pytest.raises(IssuanceError):
        load_certificate(ca.read_bytes())
