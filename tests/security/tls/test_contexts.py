"""Tests certificate reloading and expiry warnings."""

import asyncio
import time
from datetime import UTC, datetime, timedelta
from pathlib import Path

import pytest

from kvgossip.security.tls import contexts
from kvgossip.security.tls.certificate import CertificateFiles
from kvgossip.security.tls.contexts import ReloadableTls
from tests.security.certificates import write_certificate, write_pair
from tests.waiting import until_async


class EventRecorder:
    def __init__(self) -> None:
        self.events: list[tuple[str, str]] = []

    def __call__(self, name: str, fields: dict[str, str | int]) -> None:
        assert fields["port"] == "clients"
        self.events.append((name, str(fields["reason"])))

    @property
    def names(self) -> list[str]:
        return [name for name, _ in self.events]


async def test_certificate_is_reloaded_only_once_its_key_matches(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(contexts, "POLL_INTERVAL_S", 0.01)
    cert, key = write_pair(tmp_path)
    recorder = EventRecorder()
    tls = ReloadableTls("clients", CertificateFiles(cert, key), is_required=True, report=recorder)
    first = tls.server_context
    new_cert, new_key = write_pair(tmp_path, "new")
    reloading = asyncio.create_task(tls.reload_on_change())
    new_cert.replace(cert)
    await until_async(lambda: recorder.names == ["certificate-refused"])
    assert "stays in effect" in recorder.events[0][1]
    assert tls.server_context is first
    assert tls.has_reload_failed
    new_key.replace(key)
    await until_async(lambda: recorder.names == ["certificate-refused", "certificate-renewed"])
    assert tls.server_context is not first
    assert not tls.has_reload_failed
    reloading.cancel()


def test_expiry_is_logged_once_before_and_once_after(tmp_path: Path) -> None:
    recorder = EventRecorder()
    not_after = datetime.now(UTC) + timedelta(days=20)
    path = write_certificate(tmp_path / "both.pem", not_after=not_after)
    tls = ReloadableTls("clients", CertificateFiles(path), is_required=True, report=recorder)
    for days in (0, 7, 8, 21, 22):
        tls.check_expiry(time.time() + days * 86_400)
    assert recorder.names == ["certificate-ends", "certificate-ended"]
    write_certificate(path)
    tls.reload()
    tls.check_expiry(time.time())
    assert recorder.names[2:] == ["certificate-renewed"]


@pytest.mark.parametrize(("days", "remaining"), [(1, "4.7 hours"), (6, "28.2 hours")])
def test_short_lived_certificate_warns_only_in_its_last_fifth(
    tmp_path: Path, days: float, remaining: str
) -> None:
    """Automatic renewal normally happens when a third of the lifetime remains."""
    recorder = EventRecorder()
    not_before = datetime.now(UTC).replace(microsecond=0)
    path = write_certificate(
        tmp_path / "both.pem", not_before=not_before, not_after=not_before + timedelta(days=days)
    )
    tls = ReloadableTls("clients", CertificateFiles(path), is_required=True, report=recorder)
    tls.check_expiry(not_before.timestamp() + 0.79 * days * 86_400)
    assert recorder.names == []
    tls.check_expiry(not_before.timestamp() + 0.804 * days * 86_400)
    assert recorder.names == ["certificate-ends"]
    assert recorder.events[0][1].startswith(f"it expires in {remaining}")


@pytest.mark.parametrize(("port", "who"), [("clients", "clients"), ("nodes", "nodes with --tls-ca")])
def test_expiry_message_depends_on_the_port(tmp_path: Path, port: str, who: str) -> None:
    reasons: list[str] = []
    tls = ReloadableTls(
        port,
        CertificateFiles(write_certificate(tmp_path / "both.pem")),
        is_required=True,
        report=lambda name, fields: reasons.append(str(fields["reason"])),
    )
    tls.check_expiry(tls.not_after_s + 1)
    assert reasons[0].startswith(f"it has expired, so {who} reject it: replace")
