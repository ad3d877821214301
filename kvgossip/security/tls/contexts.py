"""The TLS configuration of a port, with certificate reloading.

Each connection uses the certificate that is current when it opens. If changed files are invalid, the last
good certificate stays active and the error is logged. Files that could not be read, or are not valid yet,
are tried again.
"""

import asyncio
import ssl
import time

from kvgossip.security.auth.authenticator import ReportEvent
from kvgossip.security.files import WatchedFiles
from kvgossip.security.tls.certificate import (
    Certificate,
    CertificateError,
    CertificateFiles,
    CertificateNotYetValidError,
    CertificateUnreadableError,
)

POLL_INTERVAL_S = 2.0
WARN_DAYS = 14
WARN_LIFETIME_DIVISOR = 5
"""The expiry warning needs both less than ``WARN_DAYS`` and less than a fifth of the lifetime to remain.

Short-lived certificates are usually renewed earlier, with a third remaining.
"""
_DAY_S = 86_400


class PortTls:
    """The TLS configuration of a port with a fixed certificate."""

    accepts_any_certificate = True
    """False if peers need a certificate signed by the configured CA."""

    def __init__(self, certificate: Certificate, *, is_required: bool) -> None:
        self.is_required = is_required
        """False while connections without TLS are served too."""
        self._certificate = certificate

    @property
    def server_context(self) -> ssl.SSLContext:
        return self._certificate.server

    @property
    def client_context(self) -> ssl.SSLContext:
        return self._certificate.client

    @property
    def dial_contexts(self) -> tuple[ssl.SSLContext | None, ...]:
        """The contexts to try in order when dialing a peer. None means plaintext."""
        return (self.client_context,) if self.is_required else (self.client_context, None)


class ReloadableTls(PortTls):
    """A ``PortTls`` that is loaded from files. Run ``reload_on_change`` as a background task."""

    def __init__(self, port: str, files: CertificateFiles, *, is_required: bool, report: ReportEvent) -> None:
        """Load the files. ``port`` is a label for logs and metrics. Raises ``CertificateError``."""
        self.port = port
        self._files = files
        self._report = report
        self._watched = WatchedFiles(files.paths)
        super().__init__(Certificate.load(files), is_required=is_required)
        self.accepts_any_certificate = files.ca is None
        self._last_warning = ""
        self._is_reload_due = False
        """True from a change of the files until they have been read."""
        self._starts_s = 0.0
        """When the files that were last found not to be valid yet become valid, in Unix seconds."""
        self.refusal: str | None = None
        """Why the current version of the files is not in effect, or None if it is."""

    @property
    def has_reload_failed(self) -> bool:
        return self.refusal is not None

    @property
    def subject(self) -> str:
        """The name of the chain's first certificate to expire, whose validity period is reported."""
        return self._certificate.subject

    @property
    def names(self) -> tuple[str, ...]:
        return self._certificate.names

    @property
    def not_before_s(self) -> float:
        return self._certificate.not_before_s

    @property
    def not_after_s(self) -> float:
        return self._certificate.not_after_s

    async def reload_on_change(self) -> None:
        """Reload the files when they change, and warn about expiry. Runs until canceled."""
        while True:
            self.check_expiry(time.time())
            wait_s = self._starts_s - time.time()
            await asyncio.sleep(wait_s if 0 < wait_s < POLL_INTERVAL_S else POLL_INTERVAL_S)
            self._is_reload_due |= self._watched.have_changed()
            if self._is_reload_due:
                await asyncio.to_thread(self.reload)

    def reload(self) -> None:
        """Load the files again, keeping the active certificate if they are invalid."""
        try:
            certificate = Certificate.load(self._files, must_have_started=True)
        except CertificateError as error:
            if isinstance(error, CertificateNotYetValidError):
                self._starts_s = error.starts_s
            self._is_reload_due = isinstance(error, CertificateUnreadableError | CertificateNotYetValidError)
            is_repeated = self._is_reload_due and str(error) == self.refusal
            self.refusal = str(error)
            if not is_repeated:
                self._log("certificate-refused", f"{error}; the last valid certificate stays in effect")
            return
        self._is_reload_due, self.refusal = False, None
        self._certificate = certificate
        self._last_warning = ""
        self._log("certificate-renewed", f"new connections use {self._files.cert_setting} {self._files.cert}")

    def check_expiry(self, now_s: float) -> None:
        """Log once when the certificate is about to expire, and once when it has expired."""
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
            files = self._files
            reason = f"{when}: replace {files.cert} with a renewed {files.cert_setting}"
            if remedy := self._certificate.ca_remedy:
                reason = f"{files.cert_setting} depends on the CA {self.subject}, and {when}: {remedy}"
            self._log(event, reason)

    def _log(self, event: str, reason: str) -> None:
        ends = _format_date(self.not_after_s)
        self._report(event, {"port": self.port, "subject": self.subject, "ends": ends, "reason": reason})


def _format_duration(seconds: float) -> str:
    return f"{seconds / _DAY_S:.1f} days" if seconds >= 2 * _DAY_S else f"{seconds / 3_600:.1f} hours"


def _format_date(seconds: float) -> str:
    return time.strftime("%Y-%m-%d", time.gmtime(seconds))
