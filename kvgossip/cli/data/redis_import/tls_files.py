"""Finds out whether a connection to Redis failed because of a local TLS file.

redis-py reports such a file like a network error. The files are examined only after a failure, so that
whatever OpenSSL accepts keeps working, including a key whose password it reads from the terminal.
"""

import errno
import ssl
from collections.abc import Mapping
from pathlib import Path
from shlex import quote

from kvgossip.decoding import needs_conversion_for_openssl
from kvgossip.security.tls.certificate import FILE_BYTES_MAX, Certificate, CertificateError, CertificateFiles

_NO_TERMINAL = (errno.EINVAL, errno.ENOTTY, errno.ENXIO)


class _PasswordNeededError(Exception):
    pass


def find_unusable_file(paths: Mapping[str, str], failure: BaseException | None) -> str | None:
    """Return the cause and the remedy if OpenSSL cannot load a file. ``paths`` has the URL's parameters."""
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    if ca := paths.get("ssl_ca_certs"):
        try:
            context.load_verify_locations(ca)
        except OSError:
            return _diagnose_ca(Path(ca))
    if cert := paths.get("ssl_certfile"):
        key = paths.get("ssl_keyfile")
        try:
            context.load_cert_chain(cert, key, _refuse_password)
        except (OSError, _PasswordNeededError) as error:
            if isinstance(error, OSError) or _is_failed_prompt(failure):
                return _diagnose_pair(Path(cert), Path(key) if key else None)
    return None


def _refuse_password() -> bytes:
    raise _PasswordNeededError


def _is_failed_prompt(failure: BaseException | None) -> bool:
    """Return True if OpenSSL got a wrong password or none, as opposed to failing at a later step."""
    if isinstance(failure, ssl.SSLError):
        return "PEM lib" in str(failure)
    return isinstance(failure, OSError) and failure.errno in _NO_TERMINAL


def _diagnose_ca(path: Path) -> str:
    files = CertificateFiles(path, cert_setting="ssl_ca_certs")
    if cause := _diagnose_encoding(files.cert_setting, path):
        return cause
    # Without a PEM block, the file's format is diagnosed before any key is looked for.
    cause = None if b"CERTIFICATE-----" in _read(path) else _diagnose(files)
    return cause or f"ssl_ca_certs {path} is truncated or corrupt; copy it again"


def _diagnose_pair(cert: Path, key: Path | None) -> str | None:
    files = CertificateFiles(cert, key, cert_setting="ssl_certfile", key_setting="ssl_keyfile")
    if cause := _diagnose(files):
        return cause.replace("--ssl_keyfile", "&ssl_keyfile=FILE").replace(
            "a node cannot prompt for", "was not entered correctly"
        )
    return _diagnose_encoding(files.cert_setting, cert) or _diagnose_encoding(files.key_setting, key or cert)


def _diagnose(files: CertificateFiles) -> str | None:
    try:
        Certificate.load(files)
    except CertificateError as error:
        return str(error)
    return None


def _diagnose_encoding(parameter: str, path: Path) -> str | None:
    """A node converts such a file itself, but redis-py passes the file to OpenSSL as it is."""
    content = _read(path)
    if not needs_conversion_for_openssl(content):
        return None
    if b"-----BEGIN " not in content:
        return f"{parameter} {path} is not encoded in UTF-8, which redis-py requires: save it as UTF-8"
    command = f"tr '\\r' '\\n' < {quote(str(path))} > NEW.pem"
    return f"{parameter} {path} has lines that end with only a carriage return: convert it with `{command}`"


def _read(path: Path) -> bytes:
    try:
        with path.open("rb") as file:
            return file.read(FILE_BYTES_MAX)
    except OSError:  # ``Certificate.load`` reports the reason
        return b""
