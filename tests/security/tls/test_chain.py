"""Tests which certificate of a chain is reported as the first to expire, and when a chain takes effect."""

import asyncio
import subprocess
import sys
import time
from pathlib import Path
from typing import Any

import pytest
from cryptography import x509
from cryptography.hazmat.primitives.hashes import SHA256

from kvgossip.security.tls import chain, contexts
from kvgossip.security.tls.certificate import Certificate, CertificateFiles
from kvgossip.security.tls.certificate_authority import certificate_to_pem, has_issued, key_to_pem
from kvgossip.security.tls.contexts import ReloadableTls
from tests.security.chains import Issued, save
from tests.suites import cases
from tests.waiting import until_async

SOON, YEAR = (-900, 2), (-1, 365)
ROOT, OLD_ROOT = Issued("Root"), Issued("Old root", days=SOON)
POLICY = Issued("Policy", ROOT)
ISSUING = Issued("Issuing", POLICY)
LEAF = Issued("n1", ISSUING, days=YEAR)
ENDING_ROOT = Issued("Root", key=ROOT.key, days=SOON)
ENDING_POLICY = Issued("Policy", ROOT, key=POLICY.key, days=SOON)
ENDING_ISSUING = Issued("Issuing", POLICY, key=ISSUING.key, days=SOON)
CROSS_SIGNED = Issued("Root", OLD_ROOT, key=ROOT.key, days=SOON)


@cases(
    ("presented", "trusted", "first"),
    [
        ([ISSUING, POLICY], [ROOT], LEAF),
        ([ISSUING, POLICY], [ENDING_ROOT], ENDING_ROOT),
        ([ISSUING, POLICY, ROOT], [ENDING_ROOT], ENDING_ROOT),
        ([ISSUING], [ENDING_POLICY, ROOT], ENDING_POLICY),
        ([ENDING_ISSUING, POLICY], [], ENDING_ISSUING),
        ([ISSUING, ENDING_POLICY], [], ENDING_POLICY),
        ([ISSUING, POLICY, CROSS_SIGNED], [Issued("Old root", key=OLD_ROOT.key)], CROSS_SIGNED),
        ([ISSUING, POLICY], [ENDING_ROOT, Issued("Root")], ENDING_ROOT),
        ([ISSUING, POLICY], [ENDING_ROOT, ROOT, OLD_ROOT], LEAF),
        ([ISSUING, POLICY, ENDING_ROOT], [ROOT], LEAF),
        ([ISSUING, POLICY, ENDING_ROOT], [], LEAF),
        ([ENDING_ISSUING, ISSUING, POLICY], [], LEAF),
        ([ISSUING, POLICY, CROSS_SIGNED], [OLD_ROOT, ROOT], LEAF),
        ([ISSUING, POLICY, CROSS_SIGNED, ROOT], [], LEAF),
    ],
    quick=2,
)
def test_earliest_end_on_the_final_path_is_reported(
    tmp_path: Path, presented: list[Issued], trusted: list[Issued], first: Issued
) -> None:
    cert = save(tmp_path / "n1.pem", LEAF, *presented, key=LEAF)
    ca = save(tmp_path / "ca.pem", *trusted) if trusted else None
    for files in (CertificateFiles(cert, ca=ca), CertificateFiles(cert, expiry_ca=ca)):
        loaded = Certificate.load(files)
        assert loaded.subject == first.name.rfc4514_string()
        assert loaded.not_after_s == first.certificate.not_valid_after_utc.timestamp()


def test_cross_signed_copy_of_a_system_root_does_not_count(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setenv("SSL_CERT_FILE", str(save(tmp_path / "system.pem", ROOT)))
    cert = save(tmp_path / "n1.pem", LEAF, ISSUING, POLICY, CROSS_SIGNED, key=LEAF)
    assert Certificate.load(CertificateFiles(cert)).subject == "CN=n1"


def test_system_roots_may_be_in_a_directory_alone(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    directory = tmp_path / "certs"
    directory.mkdir()
    monkeypatch.setenv("SSL_CERT_FILE", str(tmp_path / "missing.pem"))
    monkeypatch.setenv("SSL_CERT_DIR", str(directory))
    (directory / "00000000.0").symlink_to("removed.pem")
    files = CertificateFiles(save(tmp_path / "n1.pem", LEAF, ISSUING, POLICY, CROSS_SIGNED, key=LEAF))
    assert Certificate.load(files).subject == "CN=Root"
    save(directory / "4042bcee.0", ROOT)
    assert Certificate.load(files).subject == "CN=n1"


def test_large_bundles_and_cycles_take_few_signature_checks(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    checks: list[Any] = []

    def count(*pair: Any) -> bool:
        checks.append(pair)
        return has_issued(*pair)

    monkeypatch.setattr(chain, "has_issued", count)
    ca = save(tmp_path / "ca.pem", *(Issued(f"Other {number}") for number in range(150)), ENDING_ROOT)
    cert = save(tmp_path / "n1.pem", LEAF, ISSUING, POLICY, key=LEAF)
    assert Certificate.load(CertificateFiles(cert, ca=ca)).subject == "CN=Root"
    assert 0 < len(checks) < 10
    checks.clear()
    pairs = [("Issuing", POLICY, ISSUING), ("Policy", ISSUING, POLICY)] * 20
    save(cert, LEAF, *(Issued(name, issuer, key=own.key) for name, issuer, own in pairs), key=LEAF)
    assert Certificate.load(CertificateFiles(cert)).subject == "CN=n1"
    assert len(checks) <= chain.CANDIDATES_MAX


@pytest.mark.slow
def test_root_with_serial_number_zero_causes_no_python_warning(tmp_path: Path) -> None:
    cert, key = save(tmp_path / "n1.pem", LEAF, ISSUING, POLICY, key=LEAF), save(tmp_path / "key", key=ROOT)
    command = "openssl req -x509 -subj /CN=Root -set_serial 0 -days 2 -out ca.pem -key"
    subprocess.run([*command.split(), key], cwd=tmp_path, check=True)
    script = (
        "import pathlib, sys; from kvgossip.security.tls.certificate import Certificate, CertificateFiles;"
        " cert, ca = map(pathlib.Path, sys.argv[1:]);"
        " print(Certificate.load(CertificateFiles(cert, expiry_ca=ca)).subject)"
    )
    arguments = [sys.executable, "-W", "error", "-c", script, str(cert), str(tmp_path / "ca.pem")]
    result = subprocess.run(arguments, capture_output=True, text=True, check=False)
    assert (result.stdout, result.stderr) == ("CN=Root\n", "")


@pytest.mark.slow
def test_long_common_name_causes_no_python_warning(tmp_path: Path) -> None:
    with pytest.warns(UserWarning, match="length"):
        name = x509.Name([x509.NameAttribute(x509.NameOID.COMMON_NAME, "n" * 70, _validate=False)])
    start, end = LEAF.certificate.not_valid_before_utc, LEAF.certificate.not_valid_after_utc
    issuer = x509.AuthorityKeyIdentifier(None, [x509.DirectoryName(name)], 1)
    builder = x509.CertificateBuilder(name, name, LEAF.key.public_key(), 1, start, end)
    pem = certificate_to_pem(builder.add_extension(issuer, False).sign(LEAF.key, SHA256()))
    (tmp_path / "n1.pem").write_bytes(pem + key_to_pem(LEAF.key))
    script = """if True:
        import pathlib
        from cryptography import x509
        from kvgossip.security.tls.certificate import Certificate, CertificateFiles
        cert = pathlib.Path("n1.pem")
        print(Certificate.load(CertificateFiles(cert, ca=cert)).subject)
        try:
            x509.load_pem_x509_certificate(cert.read_bytes()).subject
        except UserWarning:
            print("the application still gets the warning")
    """
    arguments = [sys.executable, "-W", "error", "-c", script]
    result = subprocess.run(arguments, cwd=tmp_path, capture_output=True, text=True, check=False)
    assert (result.stdout, result.stderr) == (f"CN={'n' * 70}\nthe application still gets the warning\n", "")


def test_warning_names_the_ca(tmp_path: Path) -> None:
    events: list[dict[str, str | int]] = []
    cert = save(tmp_path / "n1.pem", LEAF, ISSUING, POLICY, key=LEAF)
    files = CertificateFiles(cert, ca=save(tmp_path / "ca.pem", ENDING_ROOT))
    tls = ReloadableTls("nodes", files, is_required=True, report=lambda _, fields: events.append(fields))
    tls.check_expiry(ENDING_ROOT.certificate.not_valid_after_utc.timestamp() - 47 * 3_600)
    assert "depends on the CA CN=Root, and it expires in 47.0 hours" in str(events[0]["reason"])


@pytest.mark.parametrize("has_ca", [False, True])
@pytest.mark.parametrize("late", ["it", "its CA CN=Issuing"])
def test_active_certificate_stays_while_its_successor_is_not_valid(
    tmp_path: Path, has_ca: bool, late: str
) -> None:
    events: list[str] = []
    cert = save(tmp_path / "n1.pem", LEAF, ISSUING, POLICY, key=LEAF)
    files = CertificateFiles(cert, ca=save(tmp_path / "ca.pem", ROOT) if has_ca else None)
    tls = ReloadableTls("nodes", files, is_required=True, report=lambda name, _: events.append(name))
    active = tls.server_context
    issuing = ISSUING if late == "it" else Issued("Issuing", POLICY, days=(1, 900))
    leaf = Issued("n1", issuing, days=(1, 365) if late == "it" else YEAR)
    save(cert, leaf, issuing, POLICY, key=leaf)
    tls.reload()
    tls.reload()
    assert tls.server_context is active
    assert events == ["certificate-refused"]
    assert f"because {late} is not valid until" in str(tls.refusal)
    Certificate.load(CertificateFiles(cert))  # a node without a CA still starts with it


@pytest.mark.slow
async def test_successor_takes_effect_when_it_becomes_valid(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(contexts, "POLL_INTERVAL_S", 0.05)
    cert, ca = save(tmp_path / "n1.pem", LEAF, ISSUING, POLICY, key=LEAF), save(tmp_path / "ca.pem", ROOT)
    ports = [
        ReloadableTls("port", files, is_required=True, report=lambda *_: None)
        for files in (CertificateFiles(cert), CertificateFiles(cert, ca=ca))
    ]
    leaf = Issued("n1", ISSUING, days=(2 / 86_400, 365))
    start_s = leaf.certificate.not_valid_before_utc.timestamp()
    save(cert, leaf, ISSUING, POLICY, key=leaf)

    async def follow(tls: ReloadableTls) -> None:
        reloading = asyncio.create_task(tls.reload_on_change())
        await until_async(lambda: tls.not_before_s == start_s)
        assert time.time() >= start_s
        assert tls.refusal is None
        reloading.cancel()

    await asyncio.gather(*map(follow, ports))
