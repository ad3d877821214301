"""A folder with an authority, and with the certificates and keys of the nodes of one cluster.

Nothing that is there is overwritten: ``make`` makes what is missing, by the same authority. ``renew`` makes
certificates anew for the keys that are there, and puts each in its place at once.
"""

import os
from collections.abc import Callable
from contextlib import suppress
from datetime import datetime
from pathlib import Path
from shlex import quote
from typing import NamedTuple, TypeVar

from kvgossip.cli.terminal.exit_code import CommandError
from kvgossip.security.files import replace_lone_cr
from kvgossip.security.tls.certificate_authority import (
    NODE_LIFE,
    THIS_MACHINE,
    Authority,
    Key,
    NotMadeError,
    certificate_file,
    key_file,
    load_certificate,
    load_key,
    make_key,
    names_in,
)

T = TypeVar("T")
AUTHORITY = "ca"
_OWNER_ALONE, _EVERYBODY = 0o600, 0o644


class Wanted(NamedTuple):
    """A node, by its argument."""

    name: str
    """That of its files, and the first in its certificate."""
    others: tuple[str, ...]


def make(folder: Path, nodes: list[Wanted], now: datetime) -> None:
    """Make what is missing, and say how to use it. Raises ``CommandError``."""
    kept = [wanted for wanted in nodes if _is_made(folder, wanted)]
    try:
        folder.mkdir(parents=True, exist_ok=True)
    except OSError as error:
        raise _refusal(folder, error) from None
    authority = _authority(folder, now)
    for wanted in nodes:
        if wanted in kept:
            print(f"{folder / wanted.name}.pem already exists, and was left unchanged")
            continue
        key = _key(folder, wanted.name)
        try:
            made = authority.sign(key, _names(wanted), now)
        except NotMadeError as error:
            raise CommandError(f"{folder / AUTHORITY}.pem: {error}; extend it with --renew") from None
        _write(folder / f"{wanted.name}.pem", certificate_file(made), _EVERYBODY)
        print(f"{folder / wanted.name}.pem, .key: valid until {made.not_valid_after_utc:%Y-%m-%d}")
    _explain(folder, nodes[0].name)


def renew(folder: Path, nodes: list[Wanted], now: datetime) -> None:
    """Make the certificates of these nodes anew, or of all if none is named. Raises ``CommandError``."""
    nodes = nodes or _all_in(folder)
    if not nodes:
        raise CommandError(
            f"{folder} has no node certificate: create one with kvgossip certs {quote(str(folder))} n1"
        )
    found = {wanted: names_in(_load(folder / f"{wanted.name}.pem", load_certificate)) for wanted in nodes}
    keys = {wanted: _load(folder / f"{wanted.name}.key", load_key) for wanted in nodes}
    authority = _existing_authority(folder)
    if authority.certificate.not_valid_after_utc < now + NODE_LIFE:
        authority = authority.renewed(now)
        _replace(folder / f"{AUTHORITY}.pem", certificate_file(authority.certificate))
        print(
            f"{folder}/ca.pem was renewed too: distribute it to all nodes and clients before the old one"
            " expires"
        )
    for wanted, names in found.items():
        made = authority.sign(keys[wanted], _names(wanted) if wanted.others else names, now)
        _replace(folder / f"{wanted.name}.pem", certificate_file(made))
        print(f"{folder / wanted.name}.pem: valid until {made.not_valid_after_utc:%Y-%m-%d}")
    print("\nCopy each certificate to its node. A running node reloads it automatically.")


def _explain(folder: Path, name: str) -> None:
    cert, key, ca = (quote(str(folder / file)) for file in (f"{name}.pem", f"{name}.key", "ca.pem"))
    url = quote(f"https://{_in_url(name)}:7700")
    print(
        f"\nOn {name}: kvgossip serve --tls-cert {cert} --tls-key {key} --tls-ca {ca} …"
        f"\nAs a client: kvgossip status --url {url} --ca-file {ca}"
        f"\nNo node needs {folder}/ca.key: keep it where nobody else can read it."
    )


def _names(wanted: Wanted) -> tuple[str, ...]:
    return tuple(dict.fromkeys((wanted.name, *wanted.others, *THIS_MACHINE)))


def _in_url(name: str) -> str:
    return f"[{name}]" if ":" in name else name


def _all_in(folder: Path) -> list[Wanted]:
    """Every node whose certificate and key are in ``folder``."""
    found = sorted(path.stem for path in folder.glob("*.pem") if path.with_name(f"{path.stem}.key").exists())
    return [Wanted(name, ()) for name in found if name != AUTHORITY]


def _is_made(folder: Path, wanted: Wanted) -> bool:
    """Raises ``CommandError`` if there is a certificate, but without a name that is wanted now."""
    if not (folder / f"{wanted.name}.pem").exists():
        return False
    missing = set(_names(wanted)) - set(names_in(_load(folder / f"{wanted.name}.pem", load_certificate)))
    if missing:
        raise CommandError(
            f"{folder / wanted.name}.pem already exists, but lacks the name {min(missing)}: --renew reissues"
            " it with the names that you give"
        )
    return True


def _authority(folder: Path, now: datetime) -> Authority:
    """The one in ``folder``, or a new one."""
    path = folder / f"{AUTHORITY}.pem"
    if path.exists():
        return _existing_authority(folder)
    made = Authority.make(_key(folder, AUTHORITY), now)
    _write(path, certificate_file(made.certificate), _EVERYBODY)
    print(f"{path}, .key: the CA, valid until {made.certificate.not_valid_after_utc:%Y-%m-%d}")
    return made


def _existing_authority(folder: Path) -> Authority:
    certificate, key = (_read(folder / f"{AUTHORITY}{suffix}") for suffix in (".pem", ".key"))
    try:
        return Authority.load(certificate, key)
    except NotMadeError as error:
        raise CommandError(f"{folder / AUTHORITY}.pem and .key cannot be used for signing: {error}") from None


def _load(path: Path, load: Callable[[bytes], T]) -> T:
    try:
        return load(_read(path))
    except NotMadeError as error:
        raise CommandError(f"{path}: {error}") from None


def _key(folder: Path, name: str) -> Key:
    """The one in ``folder``, which a run that was interrupted may have left, or a new one."""
    path = folder / f"{name}.key"
    if path.exists():
        return _load(path, load_key)
    made = make_key()
    _write(path, key_file(made), _OWNER_ALONE)
    return made


def _read(path: Path) -> bytes:
    try:
        return replace_lone_cr(path.read_bytes())
    except OSError as error:
        raise _refusal(path, error) from None


def _write(path: Path, content: bytes, mode: int) -> None:
    """Make a file that is not there yet, which is at no moment open to more than ``mode`` says."""
    try:
        with open(os.open(path, os.O_WRONLY | os.O_CREAT | os.O_EXCL, mode), "wb") as file:
            file.write(content)
    except OSError as error:
        raise _refusal(path, error) from None


def _replace(path: Path, content: bytes) -> None:
    """Put a new certificate in the place of the old one, so that a node never reads half of it."""
    new = path.with_name(f".{path.name}.new")
    with suppress(FileNotFoundError):
        new.unlink()
    _write(new, content, _EVERYBODY)
    try:
        new.replace(path)
    except OSError as error:
        raise _refusal(path, error) from None


def _refusal(path: Path, error: OSError) -> CommandError:
    remedy = ""
    if isinstance(error, FileNotFoundError) and path.suffix == ".key":
        remedy = f"; restore it, or remove {path.with_suffix('.pem')} too and recreate both without --renew"
        if path.stem == AUTHORITY:
            remedy = "; restore it, or create a new CA in another directory"
    return CommandError(f"{path}: {error.strerror}{remedy}")
