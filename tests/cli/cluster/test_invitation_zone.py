"""The zones that ``kvgossip invite`` refuses or ignores."""

from pathlib import Path

import pytest

from kvgossip.model.member import ZONE_CHARS_MAX
from kvgossip.runtime.invitations.store import InvitationStore
from kvgossip.terminal.exit_code import ExitCode
from tests.cli.in_process import run_in_process


@pytest.fixture
def data(tmp_path: Path) -> Path:
    assert run_in_process("init", "--data-dir", tmp_path).returncode == 0
    return tmp_path


@pytest.mark.parametrize(
    ("flags", "reason"),
    [
        (("--zone", ""), "--zone is empty"),
        (("--zone", "a\nb"), "not a valid name"),
        (("--zone", "a" * (ZONE_CHARS_MAX + 1)), "not a valid name"),
        (("--zone", "a", "--list"), "cannot be combined"),
        (("--zone", "a", "--revoke", "all"), "cannot be combined"),
    ],
    ids=["empty", "unprintable", "long", "list", "revoke"],
)
def test_an_unusable_zone_issues_no_invitation(data: Path, flags: tuple[str, ...], reason: str) -> None:
    result = run_in_process("invite", "--data-dir", data, *flags)
    assert (result.returncode, reason in result.stderr) == (ExitCode.USAGE, True), result.stderr
    assert not InvitationStore(data).all()


def test_the_variable_that_sets_the_zone_of_the_inviting_node_is_ignored(data: Path) -> None:
    result = run_in_process("invite", "--data-dir", data, "--list", env={"KVGOSSIP_ZONE": "berlin"})
    assert result.returncode == ExitCode.OK, result.stderr
