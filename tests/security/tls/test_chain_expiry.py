"""Compares a chain's reported expiry with OpenSSL's handshakes, and tests the advice for renewing a CA."""

import ssl
import time
from functools import cache
from pathlib import Path

import pytest

from kvgossip.security.tls.certificate import Certificate, CertificateError, CertificateFiles
from kvgossip.security.tls.contexts import ReloadableTls
from tests.security.chains import Issued, is_accepted, save
from tests.suites import cases

DAY_S = 86_400


@cache
def certificates(age: int) -> dict[str, Issued]:
    """Return the same certificates as they are ``age`` days later. A name's number is its last day."""

    def days(end: int, start: int = -900) -> tuple[int, int]:
        return start - age, end - age

    root, other = Issued("Root"), Issued("Other", days=days(4))
    policy = Issued("Policy", root)
    issuing = Issued("Issuing", root)
    issuing2 = Issued("Issuing", root, key=issuing.key, days=days(2))
    root2 = Issued("Root", key=root.key, days=days(2))
    return {
        "root": root,
        "root2": root2,
        "root-with-new-key-id": Issued("Root", key=root.key, key_id=b"new"),
        "root-under-other": Issued("Root", other, key=root.key),
        "other4": other,
        "policy": policy,
        "policy2": Issued("Policy", root, key=policy.key, days=days(2)),
        "issuing": issuing,
        "issuing2": issuing2,
        "issuing4": Issued("Issuing", root, key=issuing.key, days=days(4)),
        "issuing-from3": Issued("Issuing", root, key=issuing.key, days=days(900, start=3)),
        "issuing-from4": Issued("Issuing", root, key=issuing.key, days=days(900, start=4)),
        "issuing-under-other": Issued("Issuing", other, key=issuing.key),
        "issuing-under-policy": Issued("Issuing", policy, key=issuing.key),
        "issuing-bound-to-root2": Issued("Issuing", root2, key=issuing.key, names_issuer_serial=True),
        "leaf6": Issued("n1", issuing, days=days(6)),
        "leaf6-bound-to-issuing2": Issued("n1", issuing2, days=days(6), names_issuer_serial=True),
    }


def write(directory: Path, presented: str, trusted: str, age: int = 0) -> CertificateFiles:
    chain, cas = ([certificates(age)[name] for name in names.split()] for names in (presented, trusted))
    cert, ca = save(directory / "n1.pem", *chain, key=chain[0]), save(directory / "ca.pem", *cas)
    return CertificateFiles(cert, ca=ca)


def is_accepted_by_openssl(files: CertificateFiles) -> bool:
    client = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    client.load_verify_locations(files.ca)
    return is_accepted(client, files.cert)


@cases(
    ("presented", "trusted", "last_day"),
    [
        ("leaf6 issuing", "root", 6),
        # The CA file comes first.
        ("leaf6 issuing", "issuing2 root", 2),
        ("leaf6 issuing2", "issuing root", 6),
        ("leaf6 issuing root-under-other", "root2 other4", 2),
        ("leaf6 issuing-under-policy policy", "policy2 root", 2),
        # Within a file, the next valid issuer takes over.
        ("leaf6 issuing", "issuing2 issuing root", 6),
        ("leaf6 issuing2 issuing4", "root2 root", 4),
        ("leaf6 issuing2 issuing-under-other", "root other4", 4),
        ("leaf6 issuing2 issuing-from4", "root", 2),
        ("leaf6 issuing4 issuing-from3", "root2 root", 6),
        # There is no backtracking.
        ("leaf6 issuing-under-other issuing", "root other4", 4),
        ("leaf6 issuing issuing-under-other", "root other4", 6),
        ("leaf6 issuing2 issuing-under-other issuing", "root", 2),
        ("leaf6 issuing2 issuing-under-other other4", "root", 2),
        ("leaf6 policy", "issuing2 issuing-under-policy root", 2),
        # The issuer must match the authority key identifier.
        ("leaf6-bound-to-issuing2 issuing issuing2", "root", 2),
        ("leaf6-bound-to-issuing2 issuing2", "issuing root", 2),
        ("leaf6 issuing-bound-to-root2", "root root2", 2),
        ("leaf6 issuing", "root2 root-with-new-key-id", 2),
    ],
    quick=2,
)
def test_reported_expiry_is_when_handshakes_begin_to_fail(
    tmp_path: Path, presented: str, trusted: str, last_day: int
) -> None:
    for age in range(1, last_day + 2, 2):
        assert is_accepted_by_openssl(write(tmp_path, presented, trusted, age)) == (age < last_day)
    loaded = Certificate.load(write(tmp_path, presented, trusted))
    assert round((loaded.not_after_s - time.time()) / DAY_S) == last_day


@pytest.mark.parametrize(
    ("presented", "trusted", "remedy"),
    [
        ("leaf6 issuing2", "root", "n1.pem with a renewed one"),
        ("leaf6 issuing2", "issuing2 root", "n1.pem and ca.pem with a renewed one"),
        ("leaf6 issuing", "issuing2 root", "ca.pem with a renewed one"),
        ("leaf6 issuing root2", "root2", "ca.pem with a renewed one"),
        (
            "leaf6-bound-to-issuing2",
            "issuing2 root",
            "ca.pem with a renewed one, and reissue CN=n1 in n1.pem, because it names the old certificate's"
            " serial number",
        ),
    ],
)
def test_warning_names_every_file_to_change(
    tmp_path: Path, presented: str, trusted: str, remedy: str
) -> None:
    events: list[dict[str, str | int]] = []
    files = write(tmp_path, presented, trusted)
    tls = ReloadableTls("nodes", files, is_required=True, report=lambda _, fields: events.append(fields))
    tls.check_expiry(time.time())
    reason = str(events[0]["reason"]).replace(f"{tmp_path}/", "")
    assert reason.endswith(f"replace that CA's certificate in {remedy}")


@pytest.mark.parametrize(
    ("presented", "trusted", "cause"),
    [
        ("leaf6 issuing", "issuing2 root", r"its CA CN=Issuing expired on .*/ca\.pem`$"),
        ("leaf6-bound-to-issuing2 issuing2", "root", "its CA CN=Issuing expired on .*, and reissue CN=n1"),
        ("leaf6-bound-to-issuing2 issuing", "root", "neither file has CN=Issuing with the serial number"),
    ],
)
def test_refusal_names_the_ca(tmp_path: Path, presented: str, trusted: str, cause: str) -> None:
    with pytest.raises(CertificateError, match=cause):
        Certificate.load(write(tmp_path, presented, trusted, age=3))
