"""A secured node issues its own certificate, and reissues it when its names change."""

from datetime import UTC, datetime
from pathlib import Path
from threading import Event
from types import SimpleNamespace

import pytest

from kvgossip.runtime import security_directory
from kvgossip.runtime.security_directory import ensure_certificate, keep_certificate_current, local_names
from kvgossip.runtime.settings import Settings
from kvgossip.security.tls.certificate import Certificate, CertificateFiles
from kvgossip.security.tls.certificate_authority import (
    CertificateAuthority,
    certificate_to_pem,
    load_certificate,
    load_key,
    subject_alt_names,
    validity_of,
)
from tests.cli.in_process import run_in_process

NAMES = ["n1", "10.0.0.1"]


@pytest.fixture
def data(tmp_path: Path) -> Path:
    assert run_in_process("init", "--data-dir", tmp_path / "data").returncode == 0
    ensure_certificate(tmp_path / "data", NAMES)
    return tmp_path / "data"


def certificate(data: Path):
    return load_certificate((data / "security/node.pem").read_bytes())


def check_usable(data: Path) -> None:
    Certificate.load(
        CertificateFiles(*(data / "security" / name for name in ("node.pem", "node.key", "ca.pem")))
    )


@pytest.mark.parametrize(
    ("names", "is_reissued"),
    [(NAMES, False), (["N1.", "0.0.0.0", "10.0.0.0/8", "no name"], False), (["n1", "10.0.0.2"], True)],
)
def test_a_certificate_is_reissued_only_for_a_new_name(
    data: Path, names: list[str], is_reissued: bool
) -> None:
    before = certificate(data)
    ensure_certificate(data, names)
    after = certificate(data)
    assert (after != before) == is_reissued
    assert after.public_key() == before.public_key(), "the node never reads a mismatched pair"
    assert subject_alt_names(after) == tuple(names if is_reissued else NAMES)


@pytest.mark.parametrize("year", [1971, 2027, 2100])
def test_a_certificate_that_an_earlier_release_dated_by_its_clock_is_replaced(data: Path, year: int) -> None:
    ca, key, own_key = ((data / "security" / name).read_bytes() for name in ("ca.pem", "ca.key", "node.key"))
    dated = CertificateAuthority.load(ca, key).sign(
        load_key(own_key), NAMES, datetime(year, 1, 1, tzinfo=UTC)
    )
    (data / "security/node.pem").write_bytes(certificate_to_pem(dated))
    ensure_certificate(data, NAMES)
    assert [date.year for date in validity_of(certificate(data))] == [1970, 2125]


@pytest.mark.parametrize("year", [1969, 2200])
def test_a_node_loads_its_own_certificate_under_any_clock(
    data: Path, monkeypatch: pytest.MonkeyPatch, year: int
) -> None:
    clock = SimpleNamespace(now=lambda _: datetime(year, 1, 1, tzinfo=UTC))
    for module in ("certificate", "diagnosis"):
        monkeypatch.setattr(f"kvgossip.security.tls.{module}.datetime", clock)
    files = CertificateFiles(data / "security/node.pem", data / "security/node.key")
    Certificate.load(files, must_have_started=True)


@pytest.mark.parametrize("name", ["node.pem", "node.key"])
def test_a_lost_or_damaged_file_is_replaced(data: Path, name: str) -> None:
    for spoil in (Path.unlink, lambda path: path.write_text("-----BEGIN")):
        spoil(data / "security" / name)
        ensure_certificate(data, NAMES)
        check_usable(data)


def test_a_new_ca_takes_effect(data: Path, tmp_path: Path) -> None:
    assert run_in_process("init", "--data-dir", tmp_path / "new").returncode == 0
    for name in ("security/ca.pem", "security/ca.key"):
        (tmp_path / "new" / name).replace(data / name)
    ensure_certificate(data, NAMES)
    check_usable(data)


def test_the_ca_is_valid_whatever_the_clock_of_init(data: Path) -> None:
    ca = load_certificate((data / "security/ca.pem").read_bytes())
    assert (ca.not_valid_before_utc.year, ca.not_valid_after_utc.year) == (1970, 2125)


def test_configured_names_are_included() -> None:
    settings = Settings(
        advertise_api="203.0.113.9:443", allow_host=("kv.example",), advertise_redis=("a=r.example:1",)
    )
    assert {"203.0.113.9", "kv.example", "r.example", "localhost"} <= set(local_names(settings))


def test_a_running_node_follows_its_addresses_and_reports_a_failure_once(
    data: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    stopped, reports, seen = Event(), [], []
    key = data / "security/ca.key"
    steps = [
        lambda: None,
        lambda: key.rename(data / "away"),
        lambda: None,
        lambda: (data / "away").rename(key),
        stopped.set,
    ]

    def next_names(_: Settings) -> list[str]:
        seen.append(subject_alt_names(certificate(data)))
        steps.pop(0)()
        return [f"10.0.1.{len(seen)}"]

    monkeypatch.setattr(security_directory, "local_names", next_names)
    monkeypatch.setattr(security_directory, "POLL_INTERVAL_S", 0)
    monkeypatch.setattr("socket.getaddrinfo", lambda *_, **__: [(0, 0, 0, "n1.example", ())])
    keep_certificate_current(Settings(data_dir=data), stopped, reports.append, lambda: ["seed.example"])
    assert seen[1:] == [
        *[("10.0.1.1", "n1.example", "seed.example")] * 3,
        ("10.0.1.4", "n1.example", "seed.example"),
    ]
    (report,) = reports
    assert "ca.pem and ca.key" in report
