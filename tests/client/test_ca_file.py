"""Tests which certificates the clients accept under the strict defaults of Python 3.13."""

from pathlib import Path

import pytest

from kvgossip.client.nodes.credentials import ClientCredentials
from kvgossip.security.tls.certificate import Certificate, CertificateFiles
from tests.security.certificates import write_authority, write_certificate
from tests.security.chains import Issued, is_accepted, save, use_strict_defaults

ROOT = Issued("Root")
LEAF = Issued("n1", ROOT)


@pytest.fixture
def cert(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Path:
    use_strict_defaults(monkeypatch)
    return save(tmp_path / "n1.pem", LEAF, key=LEAF)


def test_ca_that_nodes_accept_is_accepted(tmp_path: Path, cert: Path) -> None:
    ca = save(tmp_path / "ca.pem", ROOT)
    Certificate.load(CertificateFiles(cert, ca=ca))
    assert is_accepted(ClientCredentials(ca_file=ca).tls_context, cert)
    assert is_accepted(ClientCredentials(pinned_certificate=cert).tls_context, cert)


def test_wrong_host_and_wrong_ca_are_refused(tmp_path: Path, cert: Path) -> None:
    ca, other = save(tmp_path / "ca.pem", ROOT), save(tmp_path / "other.pem", Issued("Root"))
    assert not is_accepted(ClientCredentials(ca_file=ca).tls_context, cert, "elsewhere")
    assert not is_accepted(ClientCredentials(ca_file=other).tls_context, cert)


def test_system_trust_stays_strict(tmp_path: Path, cert: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    system = save(tmp_path / "system.pem", ROOT)
    system.write_bytes(system.read_bytes() + write_authority(tmp_path).read_bytes())
    monkeypatch.setenv("SSL_CERT_FILE", str(system))
    context = ClientCredentials().tls_context
    assert is_accepted(context, write_certificate(tmp_path / "conforming.pem"))
    assert not is_accepted(context, cert)
