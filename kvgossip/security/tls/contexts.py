"""The TLS of one port, with the certificate in force.

Each connection gets the certificate of the moment in which it opens. New files take the place of the old
ones if they can be used. If not, the last good certificate stays in force, and the log says why.
"""

import asyncio
import ssl
import time

from kvgossip.security.auth.authenticator import ReportEvent
from kvgossip.security.files import WatchedFiles
from kvgossip.security.tls.certificate import Certificate, CertificateError, CertificateFiles

POLL_INTERVAL_S = 2.0
WARN_DAYS = 14
WARN_LIFETIME_DIVISOR = 5
"""A certificate that ends within this many days is a log event, if less than this part of its lifetime is
left. Short-lived ones are renewed before that, usually when a third is left."""
_DAY_S = 86_400


class PortTls:
    """The TLS of one port. This one shows the same certificate as long as the node runs."""

    accepts_any_certificate = True
    """False if other nodes need a certificate that a certain authority has signed."""

    def __init__(self, certificate: Certificate, *, is_required: bool) -> None:
        self.is_required = is_required
        """False while connections without TLS are served too."""
        self._certificate = certificate

    @property
    def server_context(self) -> ssl.SSLContext:
        """For a connection that is accepted now."""
        return self._certificate.server

    @property
    def client_context(self) -> ssl.SSLContext:
        """For a connection to another node that is opened now."""
        return self._certificate.client

    @property
    def dial_contexts(self) -> tuple[ssl.SSLContext | None, ...]:
        """How to try to reach another node, one after the other. None is without TLS."""
        return (self.client_context,) if self.is_required else (self.client_context, None)


class ReloadableTls(PortTls):
    """The TLS of the port called ``port``, from files. ``keep_current`` runs as long as the node."""

    def __init__(self, port: str, files: CertificateFiles, *, is_required: bool, report: ReportEvent) -> None:
        """Reads the files. Raises ``CertificateError``."""
        self.port = port
        self._files = files
        self._report = report
        self._watched = WatchedFiles(files.paths)
        super().__init__(Certificate.load(files), is_required=is_required)
        self.accepts_any_certificate = files.ca is None
        self._last_warning = ""
        self.has_reload_failed = False
        """True while the files as they are now cannot be used."""

    @property
    def names(self) -> tuple[str, ...]:
        """The names that the certificate in force is for."""
        return self._certificate.names

    @property
    def not_before_s(self) -> float:
        """From when on the certificate in force is valid, in seconds since 1970."""
        return self._certificate.not_before_s

    @property
    def not_after_s(self) -> float:
        """When the certificate in force is no longer valid, in seconds since 1970."""
        return self._certificate.not_after_s

    async def reload_on_change(self) -> None:
        """Take over files that have changed, and tell the log when they should. Never returns."""
        while True:
            self.check_expiry(time.time())
            await asyncio.sleep(POLL_INTERVAL_S)
            if self._watched.have_changed():
                await asyncio.to_thread(self.reload)

    def reload(self) -> None:
        """Take over the files as they are now, if they can be used."""
        try:
            certificate = Certificate.load(self._files)
        except CertificateError as error:
            self.has_reload_failed = True
            self._log("certificate-refused", f"{error}; the last valid certificate stays in force")
            return
        self._certificate = certificate
        self.has_reload_failed = False
        self._last_warning = ""
        self._log("certificate-renewed", f"new connections use {self._files.cert_setting} {self._files.cert}")

    def check_expiry(self, now_s: float) -> None:
        """Tell the log once that the certificate ends soon, and once that it has ended."""
        remaining_s = self.not_after_s - now_s
        event = "certificate-ended" if remaining_s <= 0 else "certificate-ends"
        threshold_s = min(WARN_DAYS * _DAY_S, (self.not_after_s - self.not_before_s) / WARN_LIFETIME_DIVISOR)
        if remaining_s < threshold_s and event != self._last_warning:
            self._last_warning = event
            who = "nodes with --tls-ca reject" if self.port == "nodes" else "clients reject"
            when = (
                f"it has expired, so {who} it"
                if remaining_s <= 0
                else f"it expires in {_format_duration(remaining_s)}"
            )
            self._log(event, f"{when}: replace {self._files.cert} with a renewed {self._files.cert_setting}")

    def _log(self, event: str, reason: str) -> None:
        self._report(event, {"port": self.port, "ends": _format_date(self.not_after_s), "reason": reason})


def _format_duration(seconds: float) -> str:
    return f"{seconds / _DAY_S:.1f} days" if seconds >= 2 * _DAY_S else f"{seconds / 3_600:.1f} hours"


def _format_date(seconds: float) -> str:
    return time.strftime("%Y-%m-%d", time.gmtime(seconds))
