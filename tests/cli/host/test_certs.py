"""``kvgossip certs`` creates certificates that strict clients accept, and keeps existing files."""

import ssl
from datetime import UTC, datetime, timedelta
from pathlib import Path
from stat import S_IMODE

import pytest
from cryptography import x509

from kvgossip.cli.main import main
from kvgossip.security.tls import certificate_authority
from kvgossip.security.tls.certificate_authority import subject_alt_names
from kvgossip.terminal.exit_code import ExitCode
from tests.cli.commands import Captured, exit_code


@pytest.fixture(scope="module")
def cert_dir(tmp_path_factory: pytest.TempPathFactory) -> Path:
    directory = tmp_path_factory.mktemp("certs") / "tls"
    assert main(["certs", str(directory), "n1", "n2=*.kv.example,10.0.0.5", "fd00::01"]) == ExitCode.OK
    return directory


def connect(directory: Path, node: str, name: str, *, ca: Path | None = None) -> None:
    """Perform a strict mutual TLS handshake with ``node``, using ``name`` as the server name.

    Raises ``SSLError`` if either side rejects the other.
    """
    client = ssl.create_default_context(cafile=str(ca or directory / "ca.pem"))
    client.verify_flags |= ssl.VERIFY_X509_STRICT  # the default since Python 3.13
    client.load_cert_chain(directory / "n1.pem", directory / "n1.key")
    server = ssl.create_default_context(ssl.Purpose.CLIENT_AUTH, cafile=str(directory / "ca.pem"))
    server.verify_mode = ssl.CERT_REQUIRED
    server.verify_flags |= ssl.VERIFY_X509_STRICT
    server.load_cert_chain(directory / f"{node}.pem", directory / f"{node}.key")
    to_server, to_client = ssl.MemoryBIO(), ssl.MemoryBIO()
    ends = [
        client.wrap_bio(to_client, to_server, server_hostname=name),
        server.wrap_bio(to_server, to_client, server_side=True),
    ]
    for _ in range(3):
        for end in ends:
            try:
                end.do_handshake()
            except ssl.SSLWantReadError:
                continue
    assert ends[1].getpeercert()


@pytest.mark.parametrize(
    ("node", "name"),
    [
        ("n1", "n1"),
        ("n1", "localhost"),
        ("n1", "127.0.0.1"),
        ("n1", "::1"),
        ("n2", "a.kv.example"),
        ("n2", "10.0.0.5"),
        ("fd00::1", "fd00::1"),
    ],
)
def test_a_strict_client_trusts_a_node_by_each_of_its_names(cert_dir: Path, node: str, name: str) -> None:
    connect(cert_dir, node, name)


def test_node_cannot_impersonate_another(cert_dir: Path) -> None:
    with pytest.raises(ssl.SSLCertVerificationError, match="not valid for 'n2'"):
        connect(cert_dir, "n1", "n2")


def test_keys_are_readable_by_their_owner_alone(cert_dir: Path) -> None:
    modes = {path.name: S_IMODE(path.stat().st_mode) for path in cert_dir.iterdir()}
    assert {name: modes[name] for name in ("ca.key", "n1.key")} == {"ca.key": 0o600, "n1.key": 0o600}
    assert modes["ca.pem"] == modes["n1.pem"] == 0o644


def test_validity_period_is_within_the_browser_limit(cert_dir: Path) -> None:
    certificate = x509.load_pem_x509_certificate((cert_dir / "n1.pem").read_bytes())
    assert certificate.not_valid_after_utc - certificate.not_valid_before_utc <= timedelta(days=825)


def test_a_second_run_adds_a_node_and_changes_nothing_else(tmp_path: Path, capfd: Captured) -> None:
    assert main(["certs", str(tmp_path), "n1"]) == ExitCode.OK
    before = {path: path.read_bytes() for path in tmp_path.iterdir()}
    assert main(["certs", str(tmp_path), "n1", "n2"]) == ExitCode.OK
    assert {path: path.read_bytes() for path in before} == before
    connect(tmp_path, "n2", "n2")
    assert "n1.pem already exists" in capfd.readouterr().out


def test_new_name_for_an_existing_certificate_requires_renew(tmp_path: Path, capfd: Captured) -> None:
    assert main(["certs", str(tmp_path), "n1"]) == ExitCode.OK
    assert main(["certs", str(tmp_path), "n1=n1.example", "n2"]) == ExitCode.FAILURE
    assert "n1.example: --renew" in capfd.readouterr().err
    assert not (tmp_path / "n2.pem").exists()
    assert main(["certs", str(tmp_path), "n1=n1.example", "--renew"]) == ExitCode.OK
    connect(tmp_path, "n1", "n1.example")


def test_renewal_extends_expiry_and_keeps_key_and_names(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(certificate_authority, "NODE_VALIDITY", timedelta(days=1))
    assert main(["certs", str(tmp_path), "n1=n1.example"]) == ExitCode.OK
    monkeypatch.undo()
    old = x509.load_pem_x509_certificate((tmp_path / "n1.pem").read_bytes())
    authority, key = (tmp_path / "ca.pem").read_bytes(), (tmp_path / "n1.key").read_bytes()
    assert main(["certs", str(tmp_path), "--renew"]) == ExitCode.OK
    new = x509.load_pem_x509_certificate((tmp_path / "n1.pem").read_bytes())
    assert new.not_valid_after_utc > old.not_valid_after_utc + timedelta(days=700)
    assert subject_alt_names(new) == subject_alt_names(old)
    assert (tmp_path / "ca.pem").read_bytes() == authority
    assert (tmp_path / "n1.key").read_bytes() == key
    connect(tmp_path, "n1", "n1.example")


def test_expiring_ca_is_renewed_and_the_old_certificate_still_verifies(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, capfd: Captured
) -> None:
    monkeypatch.setattr(certificate_authority, "CA_VALIDITY", timedelta(days=9))
    assert main(["certs", str(tmp_path), "n1", "n2"]) == ExitCode.OK
    monkeypatch.undo()
    soon = x509.load_pem_x509_certificate((tmp_path / "n1.pem").read_bytes())
    assert soon.not_valid_after_utc < datetime.now(UTC) + timedelta(days=10)
    old = tmp_path / "old"
    old.write_bytes((tmp_path / "ca.pem").read_bytes())
    assert main(["certs", str(tmp_path), "n1", "--renew"]) == ExitCode.OK
    assert "ca.pem was renewed" in capfd.readouterr().out
    for node in ("n1", "n2"):
        connect(tmp_path, node, node)
        connect(tmp_path, node, node, ca=old)


def test_a_run_that_was_interrupted_is_completed_by_the_next(tmp_path: Path) -> None:
    assert main(["certs", str(tmp_path), "n1"]) == ExitCode.OK
    for name in ("ca.pem", "n1.pem"):  # keys are written first
        (tmp_path / name).unlink()
    assert main(["certs", str(tmp_path), "n1"]) == ExitCode.OK
    connect(tmp_path, "n1", "n1")


@pytest.mark.parametrize(
    ("name", "remedy"),
    [
        ("n1:7700", "without a scheme"),
        ("https://n1", "without a scheme"),
        ("10.0.0.300", "nor an IP address"),
        ("n1,n2", "with spaces"),
        ("*.kv.example", "n1=*.kv.example"),
        ("n2=*.example", "neither"),
        ("../n1", "neither"),
        ("ca", "the CA's files"),
    ],
)
def test_invalid_name_is_rejected_before_any_file_is_created(
    tmp_path: Path, capfd: Captured, name: str, remedy: str
) -> None:
    assert exit_code("certs", str(tmp_path / "tls"), "n1", name) == ExitCode.USAGE
    assert remedy in capfd.readouterr().err
    assert not (tmp_path / "tls").exists()


def test_unusable_directory_is_explained(tmp_path: Path, capfd: Captured) -> None:
    assert main(["certs", str(tmp_path)]) == ExitCode.USAGE
    assert main(["certs", str(tmp_path), "--renew"]) == ExitCode.FAILURE
    (tmp_path / "file").touch()
    assert main(["certs", str(tmp_path / "file"), "n1"]) == ExitCode.FAILURE
    assert main(["certs", str(tmp_path), "n1"]) == ExitCode.OK
    (tmp_path / "ca.key").write_bytes((tmp_path / "n1.key").read_bytes())
    capfd.readouterr()
    assert main(["certs", str(tmp_path), "n2"]) == ExitCode.FAILURE
    assert "does not match" in capfd.readouterr().err
    (tmp_path / "ca.key").unlink()
    assert main(["certs", str(tmp_path), "n2"]) == ExitCode.FAILURE
    assert "ca.key: No such file" in capfd.readouterr().err


def test_suggested_remedy_for_a_lost_key_works(tmp_path: Path, capfd: Captured) -> None:
    assert main(["certs", str(tmp_path), "n1"]) == ExitCode.OK
    (tmp_path / "n1.key").unlink()
    assert main(["certs", str(tmp_path), "n1", "--renew"]) == ExitCode.FAILURE
    assert f"remove {tmp_path / 'n1.pem'} too" in capfd.readouterr().err
    (tmp_path / "n1.pem").unlink()
    assert main(["certs", str(tmp_path), "n1"]) == ExitCode.OK
    connect(tmp_path, "n1", "n1")


def test_a_foreign_certificate_is_replaced_only_if_named(
    cert_dir: Path, tmp_path: Path, capsys: Captured
) -> None:
    for suffix in ("pem", "key"):
        (tmp_path / f"public.{suffix}").write_bytes((cert_dir / f"n2.{suffix}").read_bytes())
    before = (tmp_path / "public.pem").read_bytes()
    main(["certs", str(tmp_path), "n1"])
    assert capsys.readouterr().err == ""
    assert main(["certs", str(tmp_path), "--renew"]) == ExitCode.OK
    assert (tmp_path / "public.pem").read_bytes() == before
    assert "public.pem" in capsys.readouterr().err
    main(["certs", str(tmp_path), "public", "--renew"])
    assert (tmp_path / "public.pem.old").read_bytes() == before != (tmp_path / "public.pem").read_bytes()


def test_certificates_of_an_earlier_ca_are_reported_and_renewable(tmp_path: Path, capsys: Captured) -> None:
    main(["certs", str(tmp_path), "n1"])
    for name in ("ca.pem", "ca.key"):
        (tmp_path / name).unlink()
    assert main(["certs", str(tmp_path), "n2"]) == ExitCode.OK
    assert "n1.pem" in capsys.readouterr().err
    main(["certs", str(tmp_path), "--renew"])
    connect(tmp_path, "n2", "n2")
