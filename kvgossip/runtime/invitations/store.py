"""Stores a node's invitations as files in the ``invitations`` subdirectory of its data directory.

    ID                not redeemed, but possibly expired
    ID.APPLICANT      redeemed by the node with this applicant ID
    ID.taken-back     revoked by the operator
    own               the fingerprints that this node's cluster has had, with the current one last

Redeeming or revoking an invitation renames its file. Only one rename can succeed, so an invitation is used at
most once despite concurrent requests and crashes. The rename is durable before the secret is sent.

``kvgossip invite`` and the node share invitations only through these files. Access to the data directory is
therefore what authorizes a user to invite.
"""

import os
from collections.abc import Iterator
from contextlib import suppress
from pathlib import Path
from threading import Lock

from kvgossip.security.files import create_private_directory, sync_directory, write_atomically
from kvgossip.security.invitation import (
    InvitationError,
    InvitationState,
    IssuedInvitation,
    Redemption,
    is_applicant_id,
    is_invitation_id,
)
from kvgossip.store.directory.files import INVITATIONS

OPEN_MAX = 256
_REVOKED_SUFFIX = "taken-back"
_OWN = "own"
_FINGERPRINTS_MAX = 64
_READ_ATTEMPTS = 5
"""A file may be renamed between listing and reading it, but at most twice."""


class InvitationStore:
    """The invitations in one data directory. Every method may raise ``OSError``."""

    def __init__(self, data_dir: Path) -> None:
        self._path = data_dir / INVITATIONS
        self._redeem_lock = Lock()
        """Makes the loser of a race wait until it can report who redeemed the invitation.

        The rename alone decides the race, but the winner's node name is written to the file only afterwards.
        """

    def issue(self, now_s: float, ttl_s: float) -> IssuedInvitation:
        """Create an invitation, and delete those past their retention period.

        Raises ``InvitationError`` if too many are open.
        """
        create_private_directory(self._path)
        self._delete_stale(now_s)
        if sum(issued.state(now_s) is InvitationState.OPEN for issued in self.all()) >= OPEN_MAX:
            raise InvitationError(
                f"{OPEN_MAX} invitations are already open: revoke them with `kvgossip invite --revoke all`"
            )
        # IDs are short and random, so generate another if this one is taken.
        while self.find((issued := IssuedInvitation.generate(now_s, ttl_s)).id) is not None:
            pass
        write_atomically(self._path / issued.id, issued.encode())
        return issued

    def find(self, id_: str) -> IssuedInvitation | None:
        """Return the invitation with this ID, or None if it is unknown."""
        for _ in range(_READ_ATTEMPTS):
            name = next((name for name in self._file_names() if _id_of(name) == id_), None)
            if name is None:
                return None
            with suppress(FileNotFoundError):  # renamed concurrently
                return self._read(name)
        return None

    def redeem(self, id_: str, redemption: Redemption) -> IssuedInvitation | None:
        """Redeem the invitation if it is still open, and return its resulting state."""
        with self._redeem_lock:
            issued = self.find(id_)
            if issued is None or issued.state(redemption.at_s) is not InvitationState.OPEN:
                return issued
            used_path = self._path / f"{id_}.{redemption.applicant_id}"
            try:
                os.rename(self._path / id_, used_path)
            except FileNotFoundError:
                return self.find(id_)
            sync_directory(self._path)
            with suppress(OSError):  # as on a full disk; these details only serve messages
                write_atomically(used_path, issued.with_redemption(redemption).encode())
            return issued.with_redemption(redemption)

    def revoke(self, id_: str) -> IssuedInvitation | None:
        """Revoke the invitation if it is unused, and return its resulting state."""
        if not is_invitation_id(id_):
            return None
        with suppress(FileNotFoundError):
            os.rename(self._path / id_, self._path / f"{id_}.{_REVOKED_SUFFIX}")
            sync_directory(self._path)
        return self.find(id_)

    def all(self) -> list[IssuedInvitation]:
        """Return all stored invitations, newest first."""
        invitations = []
        for name in self._file_names():
            with suppress(FileNotFoundError):
                issued = self._read(name)
                if issued is not None:
                    invitations.append(issued)
        return sorted(invitations, key=lambda issued: (-issued.created_s, issued.id))

    def fingerprints(self) -> list[str]:
        """Return those of the node's cluster, oldest first. A merge or a rename gives it a new one."""
        with suppress(FileNotFoundError):
            return (self._path / _OWN).read_text(errors="replace").split()
        return []

    def record_fingerprint(self, fingerprint: str) -> None:
        """Make ``fingerprint`` the current one."""
        known = self.fingerprints()
        if known[-1:] != [fingerprint]:
            kept = [*(other for other in known if other != fingerprint), fingerprint][-_FINGERPRINTS_MAX:]
            create_private_directory(self._path)
            write_atomically(self._path / _OWN, "\n".join(kept).encode())

    def _delete_stale(self, now_s: float) -> None:
        for name in self._file_names():
            with suppress(FileNotFoundError):
                issued = self._read(name)
                if issued is not None and issued.is_past_retention(now_s):
                    (self._path / name).unlink()

    def _file_names(self) -> Iterator[str]:
        try:
            names = os.listdir(self._path)
        except FileNotFoundError:
            return
        for name in sorted(names):
            suffix = name.partition(".")[2]
            if is_invitation_id(_id_of(name)) and (
                suffix in ("", _REVOKED_SUFFIX) or is_applicant_id(suffix)
            ):
                yield name

    def _read(self, name: str) -> IssuedInvitation | None:
        """Read an invitation file. Return None if it is corrupt, so that it counts as unknown."""
        id_, _, suffix = name.partition(".")
        raw = (self._path / name).read_bytes()
        with suppress(InvitationError):
            if suffix in ("", _REVOKED_SUFFIX):
                return IssuedInvitation.decode(id_, raw, is_revoked=bool(suffix))
            return IssuedInvitation.decode(id_, raw, applicant_id=suffix)
        return None


def _id_of(name: str) -> str:
    return name.partition(".")[0]
