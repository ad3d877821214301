"""A port keeps the last good certificate, takes a new one, and warns before the end."""

import asyncio
import time
from datetime import UTC, datetime, timedelta
from pathlib import Path

import pytest

from kvgossip.security.tls import contexts as port_tls
from kvgossip.security.tls.certificate import CertificateFiles
from kvgossip.security.tls.contexts import RenewableTls
from tests.runtime.peers import until
from tests.security.certificates import write_certificate, write_pair


class Told:
    """What a port reports."""

    def __init__(self) -> None:
        self.events: list[tuple[str, str]] = []

    def __call__(self, name: str, fields: dict[str, str | int]) -> None:
        assert fields["port"] == "clients"
        self.events.append((name, str(fields["reason"])))

    @property
    def names(self) -> list[str]:
        return [name for name, _ in self.events]


def test_new_files_are_taken_over_and_half_written_ones_are_not(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(port_tls, "LOOK_EVERY_S", 0.01)
    cert, key = write_pair(tmp_path)
    told = Told()
    tls = RenewableTls("clients", CertificateFiles(cert, key), is_required=True, report=told)
    first = tls.server_context
    new_cert, new_key = write_pair(tmp_path, "new")

    async def main() -> None:
        keeping = asyncio.create_task(tls.keep_current())
        new_cert.replace(cert)
        await until(lambda: told.names == ["certificate-refused"])
        assert "the last valid certificate stays in force" in told.events[0][1]
        assert tls.server_context is first
        assert tls.has_refused
        new_key.replace(key)
        await until(lambda: told.names == ["certificate-refused", "certificate-renewed"])
        assert tls.server_context is not first
        assert not tls.has_refused
        keeping.cancel()

    asyncio.run(main())


def test_the_end_of_a_certificate_is_told_once_before_and_once_after(tmp_path: Path) -> None:
    told = Told()
    ends = datetime.now(UTC) + timedelta(days=20)
    path = write_certificate(tmp_path / "both.pem", ends=ends)
    tls = RenewableTls("clients", CertificateFiles(path), is_required=True, report=told)
    for days in (0, 7, 8, 21, 22):
        tls.check_end(time.time() + days * 86_400)
    assert told.names == ["certificate-ends", "certificate-ended"]
    write_certificate(path)
    tls.renew()
    tls.check_end(time.time())
    assert told.names[2:] == ["certificate-renewed"]


@pytest.mark.parametrize(("days", "left"), [(1, "4.7 hours"), (6, "28.2 hours")])
def test_a_short_lived_certificate_is_quiet_until_a_fifth_is_left(
    tmp_path: Path, days: float, left: str
) -> None:
    """Whatever renews it has done so when a third was left."""
    told = Told()
    begins = datetime.now(UTC).replace(microsecond=0)
    path = write_certificate(tmp_path / "both.pem", begins=begins, ends=begins + timedelta(days=days))
    tls = RenewableTls("clients", CertificateFiles(path), is_required=True, report=told)
    tls.check_end(begins.timestamp() + 0.79 * days * 86_400)
    assert told.names == []
    tls.check_end(begins.timestamp() + 0.804 * days * 86_400)
    assert told.names == ["certificate-ends"]
    assert told.events[0][1].startswith(f"it expires in {left}")


@pytest.mark.parametrize(("port", "who"), [("clients", "clients"), ("nodes", "nodes with --tls-ca")])
def test_who_refuses_a_certificate_that_has_ended_depends_on_the_port(
    tmp_path: Path, port: str, who: str
) -> None:
    reasons: list[str] = []
    tls = RenewableTls(
        port,
        CertificateFiles(write_certificate(tmp_path / "both.pem")),
        is_required=True,
        report=lambda name, fields: reasons.append(str(fields["reason"])),
    )
    tls.check_end(tls.ends_s + 1)
    assert reasons[0].startswith(f"it has expired, so {who} reject it: replace")
