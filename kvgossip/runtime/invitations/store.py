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

from kvgossip.security.files import sync_folder, write_whole
from kvgossip.security.invitation import InvitationError, Issued, State, Use, is_applicant, is_id
from kvgossip.store.rocks.files import INVITATIONS

OPEN_MAX = 256
"""Invitations that are open at a time."""
_TAKEN_BACK = "taken-back"
_TRIES = 5
"""How often a file is looked for that changes its name meanwhile. It does so at most twice."""


class InvitationFolder:
    """The invitations of the node with this data directory. Every method raises ``OSError`` if it must."""

    def __init__(self, data_dir: Path) -> None:
        self._path = data_dir / INVITATIONS
        self._using = Lock()
        """Who used an invitation is written after the rename. Whoever loses is to be told that name."""

    def make(self, now_s: float, lasts_s: float) -> Issued:
        """A new invitation. Also deletes the files of those that nobody needs to know any more.

        Raises ``InvitationError`` if there are too many.
        """
        self._make_folder()
        self._tidy(now_s)
        if sum(issued.state(now_s) is State.OPEN for issued in self.all()) >= OPEN_MAX:
            raise InvitationError(
                f"{OPEN_MAX} invitations are already open: revoke them with `kvgossip invite --take-back all`"
            )
        while self.find((issued := Issued.draw(now_s, lasts_s)).id) is not None:
            pass
        write_whole(self._path / issued.id, issued.encode())
        return issued

    def find(self, id_: str) -> Issued | None:
        """None if this node does not know the invitation."""
        for _ in range(_TRIES):
            name = next((name for name in self._names() if _id_of(name) == id_), None)
            if name is None:
                return None
            with suppress(FileNotFoundError):  # it has got another name
                return self._read(name)
        return None

    def use(self, id_: str, use: Use) -> Issued | None:
        """Use an open invitation, unless somebody else was faster. Returns what then became of it."""
        with self._using:
            return self._use(id_, use)

    def take_back(self, id_: str) -> Issued | None:
        """Let nobody use an invitation any more. Returns what then became of it."""
        if not is_id(id_):
            return None
        with suppress(FileNotFoundError):
            os.rename(self._path / id_, self._path / f"{id_}.{_TAKEN_BACK}")
            sync_folder(self._path)
        return self.find(id_)

    def all(self) -> list[Issued]:
        """Every invitation that is remembered, the newest first."""
        found = []
        for name in self._names():
            with suppress(FileNotFoundError):
                issued = self._read(name)
                if issued is not None:
                    found.append(issued)
        return sorted(found, key=lambda issued: (-issued.made_s, issued.id))

    def _use(self, id_: str, use: Use) -> Issued | None:
        issued = self.find(id_)
        if issued is None or issued.state(use.at_s) is not State.OPEN:
            return issued
        used = self._path / f"{id_}.{use.applicant}"
        try:
            os.rename(self._path / id_, used)
        except FileNotFoundError:
            return self.find(id_)
        sync_folder(self._path)
        write_whole(used, issued.used_by(use).encode())
        return issued.used_by(use)

    def _make_folder(self) -> None:
        """For its owner alone. If root makes it, it belongs to the owner of the data directory."""
        if self._path.exists():
            return
        self._path.mkdir(mode=0o700, exist_ok=True)
        if not os.geteuid():
            owner = self._path.parent.stat()
            os.chown(self._path, owner.st_uid, owner.st_gid)
        sync_folder(self._path.parent)

    def _tidy(self, now_s: float) -> None:
        for name in self._names():
            with suppress(FileNotFoundError):
                issued = self._read(name)
                if issued is not None and issued.is_forgotten(now_s):
                    (self._path / name).unlink()

    def _names(self) -> Iterator[str]:
        """The files of invitations."""
        try:
            names = os.listdir(self._path)
        except FileNotFoundError:
            return
        for name in sorted(names):
            rest = name.partition(".")[2]
            if is_id(_id_of(name)) and (rest in ("", _TAKEN_BACK) or is_applicant(rest)):
                yield name

    def _read(self, name: str) -> Issued | None:
        """None if the file is garbled: then the invitation counts as unknown."""
        id_, _, rest = name.partition(".")
        raw = (self._path / name).read_bytes()
        with suppress(InvitationError):
            if rest in ("", _TAKEN_BACK):
                return Issued.decode(id_, raw, is_taken_back=bool(rest))
            return Issued.decode(id_, raw, applicant=rest)
        return None


def _id_of(name: str) -> str:
    return name.partition(".")[0]
