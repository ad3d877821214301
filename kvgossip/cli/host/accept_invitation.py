"""``kvgossip serve --invitation``: what makes an empty data directory that of a member, before the start.

In this order, so that a crash at any point leaves either a directory that the same line completes, or a
member's:

1. ``applicant``: a number by which the node that invites knows this directory again, if its answer was lost.
2. ``secret``: the secret of the cluster, in the form of ``--secret-file``.
3. ``joined.toml``: the name of the cluster and some members. From now on an invitation is ignored here.

The next starts read the last two (``configuration.py``), and so need no more than ``--data-dir``.
"""

import argparse
import json
import os
import shlex
import sys
from collections.abc import Iterator, Sequence
from contextlib import suppress
from pathlib import Path
from typing import TYPE_CHECKING

from kvgossip.cli.terminal.exit_code import CommandError, ExitCode

if TYPE_CHECKING:
    from kvgossip.runtime.invitations.client import InvitationClient, JoinCredentials
    from kvgossip.runtime.settings import Settings
    from kvgossip.security.invitation import Invitation

FLAGS = ("--invitation", "--invitation-file")
_TEXT_BYTES_MAX = 4_096


def accept_invitation(arguments: argparse.Namespace, settings: "Settings") -> bool:
    """Use the invitation that is given, if there is one and the directory is no member's.

    ``settings``: those of the node so far. False if nothing has changed. Raises ``CommandError``.
    """
    text, file = getattr(arguments, "invitation", None), getattr(arguments, "invitation_file", None)
    path = settings.data_dir
    if not (text or file):
        _check_no_unfinished_join(path)
        return False
    if path is None:
        raise CommandError(
            "an invitation needs --data-dir DIR, where this node will store the cluster secret",
            ExitCode.USAGE,
        )
    ignore_reason = _reason_to_ignore(path, settings)
    if ignore_reason is not None:
        print(f"kvgossip: ignoring the invitation, because {ignore_reason}", file=sys.stderr)
        return False
    from kvgossip.errors import KvGossipError, LocalError
    from kvgossip.runtime.invitations.client import InviterUnreachableError
    from kvgossip.security.invitation import Invitation

    try:
        invitation = Invitation.parse(text or _read_text(Path(str(file))))
        _save_membership(path, _join(path, settings, invitation))
    except InviterUnreachableError as error:
        raise CommandError(f"cannot reach the inviting node: {error}", ExitCode.UNREACHABLE) from None
    except LocalError as error:  # no restart mends it: the line needs another invitation
        raise CommandError(str(error), ExitCode.USAGE) from None
    except KvGossipError as error:
        raise CommandError(str(error)) from None
    except OSError as error:
        raise CommandError(f"{path} cannot be written: {error.strerror}") from None
    return True


def _check_no_unfinished_join(path: Path | None) -> None:
    """Raise ``CommandError`` if the directory has begun to join a cluster: alone it would be another one."""
    from kvgossip.store.rocks.files import APPLICANT, JOINED

    if path is not None and os.path.exists(path / APPLICANT) and not os.path.exists(path / JOINED):
        raise CommandError(
            f"the node in {path} has not finished joining a cluster: start it with the same --invitation"
            f" again, or delete {path / APPLICANT} to start a separate cluster",
            ExitCode.USAGE,
        )


def command_line_without_invitation(words: Sequence[str]) -> str:
    """The command line of this process without its invitation."""

    def remaining_words() -> Iterator[str]:
        is_value = False
        for word in words:
            if not is_value and word.partition("=")[0] not in FLAGS:
                yield word
            is_value = not is_value and word in FLAGS

    return shlex.join(["kvgossip", *remaining_words()])


def _reason_to_ignore(path: Path, settings: "Settings") -> str | None:
    """Why this node needs no invitation any more; None if it does."""
    from kvgossip.store.rocks.files import APPLICANT, JOINED

    if os.path.exists(path / JOINED):
        return f"the node in {path} is already a member"
    if settings.secret_file is not None and not os.path.exists(path / APPLICANT):
        return f"this node already has a secret ({settings.secret_file})"
    return None


def _read_text(file: Path) -> str:
    """Raises ``CommandError``."""
    try:
        if str(file) == "-":
            return sys.stdin.read(_TEXT_BYTES_MAX)
        with file.open(errors="replace") as opened:
            return opened.read(_TEXT_BYTES_MAX)
    except OSError as error:
        raise CommandError(f"invitation-file {file} cannot be read: {error.strerror}") from None


def _join(path: Path, settings: "Settings", invitation: "Invitation") -> "JoinCredentials":
    """Exchange the invitation for the secret."""
    from kvgossip.runtime.invitations.client import connect_to_inviter
    from kvgossip.runtime.startup import open_tls
    from kvgossip.security.tls.certificate import new_client_context
    from kvgossip.store.rocks.directory import check_directory

    check_directory(path)
    previous_cluster = _previous_cluster_name(path)
    _, tls = open_tls(settings, lambda name, fields: None)
    connection = connect_to_inviter(invitation, new_client_context() if tls is None else tls.client_context)
    try:
        for name, remedy in (
            (settings.cluster, "correct --cluster"),
            (previous_cluster, "use an empty --data-dir"),
        ):
            if name is not None and name != connection.cluster:
                raise CommandError(
                    f"the invitation is for cluster {connection.cluster}, but this node belongs to {name}:"
                    f" {remedy}",
                    ExitCode.USAGE,
                )
        return _redeem(path, connection, settings.node)
    finally:
        connection.close()


def _redeem(path: Path, connection: "InvitationClient", node: str) -> "JoinCredentials":
    """A refusal is the last word. Otherwise the answer may be lost, and this directory must ask again."""
    from kvgossip.runtime.invitations.client import InviterUnreachableError
    from kvgossip.security.invitation import InvitationError
    from kvgossip.store.rocks.files import APPLICANT

    try:
        return connection.redeem(_applicant_id(path), node)
    except InviterUnreachableError:
        raise
    except InvitationError:
        (path / APPLICANT).unlink()
        raise


def _previous_cluster_name(path: Path) -> str | None:
    """The cluster to which a node belonged that was alone and without data; None if no node was there.

    Raises ``CommandError`` if the directory has something that would get into the other cluster.
    """
    from kvgossip.model.cluster_identity import ClusterRecord
    from kvgossip.model.cluster_secret import ClusterSecret
    from kvgossip.node.membership.cluster_check import META_CLUSTER
    from kvgossip.node.membership.peer_registry import META_MEMBERS
    from kvgossip.store.rocks.directory import has_database
    from kvgossip.store.rocks.store import RocksStore

    if not has_database(path):
        return None
    names: list[str] = []

    def find_digest_seed(store: RocksStore) -> int:
        stored = store.get_meta(META_CLUSTER)
        if stored is None:
            return ClusterSecret.derive("").digest_seed
        record = ClusterRecord.decode(stored)
        names.append(record.name)
        return record.identity.digest_seed

    store = RocksStore(path, find_digest_seed, keeps_data_loss_marker=True)
    try:
        if store.tree.root.row_count or next(iter(store.scan_meta(META_MEMBERS)), None) is not None:
            raise CommandError(
                f"{path} holds data or members of another cluster: use an empty --data-dir, and migrate the"
                " keys with `kvgossip export`",
                ExitCode.USAGE,
            )
    finally:
        store.close()
    return names[0] if names else None


def _applicant_id(path: Path) -> str:
    """The applicant number of this directory, which is on the disk before anybody hears it."""
    from secrets import token_hex

    from kvgossip.security.files import write_atomically
    from kvgossip.security.invitation import APPLICANT_ID_BYTES, is_applicant_id
    from kvgossip.store.rocks.files import APPLICANT

    with suppress(FileNotFoundError, UnicodeDecodeError):
        applicant_id = (path / APPLICANT).read_text().strip()
        if is_applicant_id(applicant_id):
            return applicant_id
    applicant_id = token_hex(APPLICANT_ID_BYTES)
    write_atomically(path / APPLICANT, applicant_id.encode())
    return applicant_id


def _save_membership(path: Path, welcome: "JoinCredentials") -> None:
    from kvgossip.runtime.secret_file import parse_secrets
    from kvgossip.security.files import write_atomically
    from kvgossip.store.rocks.files import APPLICANT, JOINED, SECRET

    parse_secrets(welcome.secret)
    write_atomically(path / SECRET, welcome.secret)
    lines = (
        "# Written when this node joined by invitation. Flags, variables and a --config file take"
        " precedence.",
        f"cluster = {json.dumps(welcome.cluster, ensure_ascii=False)}",
        f"seeds = {json.dumps(welcome.seeds, ensure_ascii=False)}",
    )
    write_atomically(path / JOINED, "".join(f"{line}\n" for line in lines).encode())
    (path / APPLICANT).unlink()
