"""An invitation is a file, and whoever renames it first decides what becomes of it."""

import os
import stat
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from threading import Barrier

import pytest

from kvgossip.runtime.invitations import store as invitation_folder
from kvgossip.runtime.invitations.store import InvitationFolder
from kvgossip.security.invitation import KEPT_S, InvitationError, State, Use

pytestmark = pytest.mark.long

HOUR_S = 3_600.0


def applicant(number: int) -> str:
    return f"{number:032x}"


def test_only_the_owner_of_the_directory_can_read_an_invitation(tmp_path: Path) -> None:
    if not os.geteuid():
        os.chown(tmp_path, 1234, 1235)
    issued = InvitationFolder(tmp_path).make(0.0, HOUR_S)
    folder = tmp_path / "invitations"
    for path, mode in ((folder, 0o700), (folder / issued.id, 0o600)):
        found = path.stat()
        assert stat.S_IMODE(found.st_mode) == mode
        assert (found.st_uid, found.st_gid) == (tmp_path.stat().st_uid, tmp_path.stat().st_gid)


def test_of_many_applicants_at_once_one_gets_it(tmp_path: Path) -> None:
    count = 12
    for _ in range(20):
        issued, together = InvitationFolder(tmp_path).make(0.0, HOUR_S), Barrier(count)

        def use(number: int, id_: str = issued.id, together: Barrier = together) -> str:
            together.wait()
            found = InvitationFolder(tmp_path).use(id_, Use(applicant(number), 1.0, f"n{number}", "::1"))
            assert found is not None
            assert found.use is not None
            return found.use.applicant

        with ThreadPoolExecutor(count) as pool:
            winners = set(pool.map(use, range(count)))
        assert len(winners) == 1


def test_whoever_loses_at_a_node_is_told_who_has_won(tmp_path: Path) -> None:
    count, folder = 12, InvitationFolder(tmp_path)
    for _ in range(20):
        issued, together = folder.make(0.0, HOUR_S), Barrier(count)

        def use(number: int, id_: str = issued.id, together: Barrier = together) -> Use | None:
            together.wait()
            return folder.use(id_, Use(applicant(number), 1.0, f"n{number}", "::1")).use

        with ThreadPoolExecutor(count) as pool:
            assert len(set(pool.map(use, range(count)))) == 1


def test_one_that_was_used_while_it_was_taken_back_is_one_of_both(tmp_path: Path) -> None:
    for number in range(200):
        folder, together = InvitationFolder(tmp_path), Barrier(2)
        issued = folder.make(0.0, HOUR_S)

        def take_back(id_: str = issued.id, together: Barrier = together) -> None:
            together.wait()
            InvitationFolder(tmp_path).take_back(id_)

        with ThreadPoolExecutor(1) as pool:
            done = pool.submit(take_back)
            together.wait()
            used = folder.use(issued.id, Use(applicant(number), 1.0))
            done.result()
        found = folder.find(issued.id)
        assert found is not None
        assert used is not None
        assert found.state(2.0) is used.state(2.0) is not State.OPEN


def test_a_crash_after_the_decision_leaves_an_invitation_that_was_used(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    folder = InvitationFolder(tmp_path)
    issued = folder.make(0.0, HOUR_S)

    def crash(*_: object) -> None:
        raise KeyboardInterrupt

    with monkeypatch.context() as patched:
        patched.setattr(invitation_folder, "write_whole", crash)
        with pytest.raises(KeyboardInterrupt):
            folder.use(issued.id, Use(applicant(1), 1.0))
    found = folder.use(issued.id, Use(applicant(2), 2.0))
    assert found is not None
    assert found.use == Use(applicant(1))
    assert found.is_for(applicant(1), 2.0)


def test_an_ended_one_stays_as_it_is(tmp_path: Path) -> None:
    folder = InvitationFolder(tmp_path)
    issued = folder.make(0.0, HOUR_S)
    assert folder.use(issued.id, Use(applicant(1), HOUR_S)) == issued


def test_unknown_and_garbled_ones_are_not_found(tmp_path: Path) -> None:
    folder = InvitationFolder(tmp_path)
    assert folder.find("00000000") is None
    assert folder.take_back("00000000") is None
    (tmp_path / "secret").write_text("kept")
    (tmp_path / "invitations").mkdir()
    assert folder.take_back("../secret") is None
    assert (tmp_path / "secret").exists()
    assert folder.use("00000000", Use(applicant(1))) is None
    issued = folder.make(0.0, HOUR_S)
    (tmp_path / "invitations" / issued.id).write_text("{")
    (tmp_path / "invitations" / "notes.txt").write_text("mine")
    assert folder.find(issued.id) is None
    assert folder.all() == []


def test_old_ones_are_deleted_and_the_number_of_open_ones_is_bounded(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(invitation_folder, "OPEN_MAX", 2)
    folder = InvitationFolder(tmp_path)
    first, second = folder.make(0.0, HOUR_S), folder.make(1.0, HOUR_S)
    with pytest.raises(InvitationError, match="revoke them"):
        folder.make(2.0, HOUR_S)
    folder.take_back(first.id)
    third = folder.make(2.0, HOUR_S)
    assert [found.id for found in folder.all()] == [third.id, second.id, first.id]
    fourth = folder.make(HOUR_S + KEPT_S + 10, HOUR_S)
    assert folder.all() == [fourth]
