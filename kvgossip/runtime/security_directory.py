"""The ``security`` subdirectory of a data directory, which ``kvgossip init`` or an invitation fills.

    ca.pem, ca.key        the cluster's CA
    accounts              the first administrator, marked for replication
    node.pem, node.key    this node's certificate, which it issues to itself
    peer.json             where the node listens for peers, for ``kvgossip invite``
    admin.toml            the administrator's credentials file, only where ``init`` ran

The first three are *shared*: an invitation passes them on. Every node may therefore sign for any name, which
gives it nothing that the cluster secret has not (docs/internals/decisions.md). ``ca.pem`` is written last,
and marks the directory as complete.
"""

import socket
from collections.abc import Callable, Iterable, Mapping
from contextlib import suppress
from pathlib import Path
from threading import Event

from kvgossip.decoding import decode_pem, decode_text
from kvgossip.runtime.addresses.address_discovery import interface_addresses, read_stabilities
from kvgossip.runtime.addresses.canonical_name import look_up_canonical_name
from kvgossip.runtime.addresses.endpoint import Endpoint
from kvgossip.runtime.settings import Settings
from kvgossip.security.auth.accounts_file import REPLICATE
from kvgossip.security.files import create_private_directory, write_atomically
from kvgossip.security.tls.certificate_authority import (
    LOOPBACK_NAMES,
    CertificateAuthority,
    IssuanceError,
    PrivateKey,
    canonical_name,
    certificate_to_pem,
    key_to_pem,
    load_certificate,
    load_key,
    make_key,
    subject_alt_names,
    validity_of,
)
from kvgossip.store.directory.files import ACCOUNTS, CA_CERT, CA_KEY, NODE_CERT, NODE_KEY, SECURITY

SHARED_FILES = (CA_KEY, ACCOUNTS, CA_CERT)
"""In the order in which they are written."""
POLL_INTERVAL_S = 5.0
"""How often the certificate is compared with the host's addresses."""


def read_shared_files(data_dir: Path) -> dict[str, str]:
    """Return what an invitation passes on, which is nothing without a CA. Raises ``OSError``.

    The accounts below the line ``replicate`` belong to this node alone, so they are left out.
    """
    if not (data_dir / CA_CERT).exists():
        return {}
    files = {name: decode_text((data_dir / name).read_bytes(), "replace") for name in (CA_KEY, CA_CERT)}
    with suppress(FileNotFoundError):
        text = decode_text((data_dir / ACCOUNTS).read_bytes(), "replace")
        accounts, marker, _ = text.partition(f"\n{REPLICATE}\n")
        if marker:
            files[ACCOUNTS] = accounts + marker
    return files


def write_shared_files(data_dir: Path, files: Mapping[str, str]) -> None:
    """Store those of ``SHARED_FILES`` that are in ``files``. Raises ``OSError``."""
    create_private_directory(data_dir / SECURITY)
    for name in SHARED_FILES:
        if name in files:
            write_atomically(data_dir / name, files[name].encode())


def local_names(settings: Settings) -> list[str]:
    """Return the names and addresses under which clients may reach the node. This does not use DNS."""
    addresses = (settings.advertise_api, settings.listen, settings.advertise_peer, settings.peer_listen)
    hosts = [Endpoint.parse(address).host for address in (*addresses, settings.redis_listen) if address]
    hosts += [endpoint.host for endpoint in settings.redis_addresses.values()]
    unstable = read_stabilities()
    hosts += [str(ip) for _, ip in interface_addresses() if not ip.is_link_local and ip not in unstable]
    return [socket.gethostname(), *settings.allow_host, *hosts, *LOOPBACK_NAMES]


def ensure_certificate(data_dir: Path, names: Iterable[str]) -> None:
    """Issue a certificate, unless the stored one has all valid ``names``.

    It has the dates of the CA, so no clock matters. An earlier expiry would protect nothing, because the CA's
    key lies beside the node's. Raises ``OSError`` or ``IssuanceError``.
    """
    wanted = _valid_names(names)
    authority = CertificateAuthority.load(_read_pem(data_dir / CA_CERT), _read_pem(data_dir / CA_KEY))
    key = _load_or_create_key(data_dir / NODE_KEY)
    with suppress(FileNotFoundError, IssuanceError):
        current = load_certificate(_read_pem(data_dir / NODE_CERT))
        if (
            validity_of(current) == validity_of(authority.certificate)
            and set(wanted) <= set(subject_alt_names(current))
            and current.public_key() == key.public_key()
            and authority.has_issued(current)
        ):
            return
    write_atomically(data_dir / NODE_CERT, certificate_to_pem(authority.sign(key, wanted, None)))


def certified_names(data_dir: Path) -> tuple[str, ...]:
    """Return the names in the certificate that the node has issued to itself, if it has one."""
    with suppress(OSError, IssuanceError):
        return subject_alt_names(load_certificate(_read_pem(data_dir / NODE_CERT)))
    return ()


def keep_certificate_current(
    settings: Settings, stopped: Event, report: Callable[[str], None], advertised: Callable[[], Iterable[str]]
) -> None:
    """Reissue the certificate whenever it lacks a name, until ``stopped``. The node reloads it by itself.

    This blocks on DNS and the disk, so it needs a thread of its own. ``report`` gets each new failure, and
    ``advertised`` returns the hosts that the node announces now.
    """
    assert settings.data_dir is not None
    full_name = look_up_canonical_name() or socket.gethostname()
    last_failure = ""
    while not stopped.is_set():
        failure = ""
        try:
            ensure_certificate(settings.data_dir, [*local_names(settings), full_name, *advertised()])
        except (OSError, IssuanceError) as error:
            failure = describe_failure(settings.data_dir, error)
            if failure != last_failure:
                report(failure)
        last_failure = failure
        stopped.wait(POLL_INTERVAL_S)


def describe_failure(data_dir: Path, error: OSError | IssuanceError) -> str:
    """Explain why ``ensure_certificate`` failed."""
    is_ca_lost = isinstance(error, IssuanceError | FileNotFoundError)
    remedy = f"; copy ca.pem and ca.key from another node's {SECURITY} directory" if is_ca_lost else ""
    return f"this node cannot issue its certificate in {data_dir / SECURITY}: {error}{remedy}"


def _valid_names(names: Iterable[str]) -> list[str]:
    """Drop wildcard addresses, and what is no host name, such as a subnet."""
    valid = []
    for name in names:
        with suppress(IssuanceError):
            if not Endpoint(name, 0).is_wildcard:
                valid.append(canonical_name(name.lower().removesuffix(".")))
    return list(dict.fromkeys(valid))


def _read_pem(path: Path) -> bytes:
    return decode_pem(path.read_bytes())


def _load_or_create_key(path: Path) -> PrivateKey:
    with suppress(FileNotFoundError, IssuanceError):
        return load_key(_read_pem(path))
    key = make_key()
    write_atomically(path, key_to_pem(key))
    return key
