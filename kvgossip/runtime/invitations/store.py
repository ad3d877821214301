"""The invitations of a node: one file each in ``DIR/invitations``, where ``DIR`` is its data directory.

    ID                an invitation that nobody has used; it may have ended
    ID.APPLICANT      it was used, by this applicant number
    ID.taken-back     the operator does not want it any more

To use one or to take it back is to rename its file. Only one caller can do that, so an invitation is used
once, whoever asks at the same time, and whatever crashes. The new name is on the disk before anybody gets the
secret.

``kvgossip invite`` and the node work on the same files, and need no other way to talk about them. So who may
read the directory of a node may invite, and nobody else.
"""

import os
from collections.abc import Iterator
from contextlib import suppress
from pathlib import Path
from threading import Lock

from kvgossip.security.files import sync_directory, write_atomically
from kvgossip.security.invitation import (
    InvitationError,
    InvitationState,
    IssuedInvitation,
    Redemption,
    is_applicant_id,
    is_invitation_id,
)
from kvgossip.store.rocks.files import INVITATIONS

OPEN_MAX = 256
"""Invitations that are open at a time."""
_REVOKED_SUFFIX = "taken-back"
_READ_ATTEMPTS = 5
"""How often a file is looked for that changes its name meanwhile. It does so at most twice."""


class InvitationStore:
    """The invitations of the node with this data directory. Every method raises ``OSError`` if it must."""

    def __init__(self, data_dir: Path) -> None:
        self._path = data_dir / INVITATIONS
        self._redeem_lock = Lock()
        """Who used an invitation is written after the rename. Whoever loses is to be told that name."""

    def issue(self, now_s: float, ttl_s: float) -> IssuedInvitation:
        """A new invitation. Also deletes the files of those that nobody needs to know any more.

        Raises ``InvitationError`` if there are too many.
        """
        self._create_directory()
        self._delete_stale(now_s)
        if sum(issued.state(now_s) is InvitationState.OPEN for issued in self.all()) >= OPEN_MAX:
            raise InvitationError(
                f"{OPEN_MAX} invitations are already open: revoke them with `kvgossip invite --take-back all`"
            )
        while self.find((issued := IssuedInvitation.generate(now_s, ttl_s)).id) is not None:
            pass
        write_atomically(self._path / issued.id, issued.encode())
        return issued

    def find(self, id_: str) -> IssuedInvitation | None:
        """None if this node does not know the invitation."""
        for _ in range(_READ_ATTEMPTS):
            name = next((name for name in self._file_names() if _id_of(name) == id_), None)
            if name is None:
                return None
            with suppress(FileNotFoundError):  # it has got another name
                return self._read(name)
        return None

    def redeem(self, id_: str, redemption: Redemption) -> IssuedInvitation | None:
        """Use an open invitation, unless somebody else was faster. Returns what then became of it."""
        with self._redeem_lock:
            return self._redeem(id_, redemption)

    def revoke(self, id_: str) -> IssuedInvitation | None:
        """Let nobody use an invitation any more. Returns what then became of it."""
        if not is_invitation_id(id_):
            return None
        with suppress(FileNotFoundError):
            os.rename(self._path / id_, self._path / f"{id_}.{_REVOKED_SUFFIX}")
            sync_directory(self._path)
        return self.find(id_)

    def all(self) -> list[IssuedInvitation]:
        """Every invitation that is remembered, the newest first."""
        invitations = []
        for name in self._file_names():
            with suppress(FileNotFoundError):
                issued = self._read(name)
                if issued is not None:
                    invitations.append(issued)
        return sorted(invitations, key=lambda issued: (-issued.created_s, issued.id))

    def _redeem(self, id_: str, redemption: Redemption) -> IssuedInvitation | None:
        issued = self.find(id_)
        if issued is None or issued.state(redemption.at_s) is not InvitationState.OPEN:
            return issued
        used_path = self._path / f"{id_}.{redemption.applicant_id}"
        try:
            os.rename(self._path / id_, used_path)
        except FileNotFoundError:
            return self.find(id_)
        sync_directory(self._path)
        write_atomically(used_path, issued.with_redemption(redemption).encode())
        return issued.with_redemption(redemption)

    def _create_directory(self) -> None:
        """For its owner alone. If root makes it, it belongs to the owner of the data directory."""
        if self._path.exists():
            return
        self._path.mkdir(mode=0o700, exist_ok=True)
        if not os.geteuid():
            owner = self._path.parent.stat()
            os.chown(self._path, owner.st_uid, owner.st_gid)
        sync_directory(self._path.parent)

    def _delete_stale(self, now_s: float) -> None:
        for name in self._file_names():
            with suppress(FileNotFoundError):
                issued = self._read(name)
                if issued is not None and issued.is_past_retention(now_s):
                    (self._path / name).unlink()

    def _file_names(self) -> Iterator[str]:
        """The files of invitations."""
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
        """None if the file is garbled: then the invitation counts as unknown."""
        id_, _, suffix = name.partition(".")
        raw = (self._path / name).read_bytes()
        with suppress(InvitationError):
            if suffix in ("", _REVOKED_SUFFIX):
                return IssuedInvitation.decode(id_, raw, is_revoked=bool(suffix))
            return IssuedInvitation.decode(id_, raw, applicant_id=suffix)
        return None


def _id_of(name: str) -> str:
    return name.partition(".")[0]
