"""Tests the invitation store, where the first rename of a file decides its outcome."""

import os
import stat
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from threading import Barrier

import pytest

from kvgossip.runtime.invitations import store
from kvgossip.runtime.invitations.store import InvitationStore
from kvgossip.security.invitation import RETENTION_S, InvitationError, InvitationState, Redemption

pytestmark = pytest.mark.slow

HOUR_S = 3_600.0


def applicant(index: int) -> str:
    return f"{index:032x}"


def test_only_the_owner_of_the_directory_can_read_an_invitation(tmp_path: Path) -> None:
    if not os.geteuid():
        os.chown(tmp_path, 1234, 1235)
    issued = InvitationStore(tmp_path).issue(0.0, HOUR_S)
    directory = tmp_path / "invitations"
    for path, mode in ((directory, 0o700), (directory / issued.id, 0o600)):
        info = path.stat()
        assert stat.S_IMODE(info.st_mode) == mode
        assert (info.st_uid, info.st_gid) == (tmp_path.stat().st_uid, tmp_path.stat().st_gid)


def test_exactly_one_concurrent_redemption_succeeds(tmp_path: Path) -> None:
    count = 12
    for _ in range(20):
        issued, barrier = InvitationStore(tmp_path).issue(0.0, HOUR_S), Barrier(count)

        def redeem(index: int, id_: str = issued.id, barrier: Barrier = barrier) -> str:
            barrier.wait()
            stored = InvitationStore(tmp_path).redeem(
                id_, Redemption(applicant(index), 1.0, f"n{index}", "::1")
            )
            assert stored is not None
            assert stored.redemption is not None
            return stored.redemption.applicant_id

        with ThreadPoolExecutor(count) as pool:
            winners = set(pool.map(redeem, range(count)))
        assert len(winners) == 1


def test_losers_of_a_race_see_the_winning_redemption(tmp_path: Path) -> None:
    count, invitations = 12, InvitationStore(tmp_path)
    for _ in range(20):
        issued, barrier = invitations.issue(0.0, HOUR_S), Barrier(count)

        def redeem(index: int, id_: str = issued.id, barrier: Barrier = barrier) -> Redemption | None:
            barrier.wait()
            return invitations.redeem(id_, Redemption(applicant(index), 1.0, f"n{index}", "::1")).redemption

        with ThreadPoolExecutor(count) as pool:
            assert len(set(pool.map(redeem, range(count)))) == 1


def test_concurrent_redeem_and_revoke_agree_on_one_outcome(tmp_path: Path) -> None:
    for index in range(200):
        invitations, barrier = InvitationStore(tmp_path), Barrier(2)
        issued = invitations.issue(0.0, HOUR_S)

        def revoke(id_: str = issued.id, barrier: Barrier = barrier) -> None:
            barrier.wait()
            InvitationStore(tmp_path).revoke(id_)

        with ThreadPoolExecutor(1) as pool:
            done = pool.submit(revoke)
            barrier.wait()
            used = invitations.redeem(issued.id, Redemption(applicant(index), 1.0))
            done.result()
        stored = invitations.find(issued.id)
        assert stored is not None
        assert used is not None
        assert stored.state(2.0) is used.state(2.0) is not InvitationState.OPEN


def test_crash_after_the_rename_leaves_the_invitation_redeemed(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    invitations = InvitationStore(tmp_path)
    issued = invitations.issue(0.0, HOUR_S)

    def crash(*_: object) -> None:
        raise KeyboardInterrupt

    with monkeypatch.context() as patched:
        patched.setattr(store, "write_atomically", crash)
        with pytest.raises(KeyboardInterrupt):
            invitations.redeem(issued.id, Redemption(applicant(1), 1.0))
    stored = invitations.redeem(issued.id, Redemption(applicant(2), 2.0))
    assert stored is not None
    assert stored.redemption == Redemption(applicant(1))
    assert stored.is_redeemable_by(applicant(1), 2.0)


def test_expired_invitation_cannot_be_redeemed(tmp_path: Path) -> None:
    invitations = InvitationStore(tmp_path)
    issued = invitations.issue(0.0, HOUR_S)
    assert invitations.redeem(issued.id, Redemption(applicant(1), HOUR_S)) == issued


def test_unknown_and_corrupt_invitations_are_not_found(tmp_path: Path) -> None:
    invitations = InvitationStore(tmp_path)
    assert invitations.find("00000000") is None
    assert invitations.revoke("00000000") is None
    (tmp_path / "secret").write_text("kept")
    (tmp_path / "invitations").mkdir()
    assert invitations.revoke("../secret") is None
    assert (tmp_path / "secret").exists()
    assert invitations.redeem("00000000", Redemption(applicant(1))) is None
    issued = invitations.issue(0.0, HOUR_S)
    (tmp_path / "invitations" / issued.id).write_text("{")
    (tmp_path / "invitations" / "notes.txt").write_text("mine")
    assert invitations.find(issued.id) is None
    assert invitations.all() == []


def test_old_invitations_are_deleted_and_open_ones_are_limited(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(store, "OPEN_MAX", 2)
    invitations = InvitationStore(tmp_path)
    first, second = invitations.issue(0.0, HOUR_S), invitations.issue(1.0, HOUR_S)
    with pytest.raises(InvitationError, match="revoke them"):
        invitations.issue(2.0, HOUR_S)
    invitations.revoke(first.id)
    third = invitations.issue(2.0, HOUR_S)
    assert [stored.id for stored in invitations.all()] == [third.id, second.id, first.id]
    fourth = invitations.issue(HOUR_S + RETENTION_S + 10, HOUR_S)
    assert invitations.all() == [fourth]
