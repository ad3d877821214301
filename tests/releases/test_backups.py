"""The current backup commands work against older nodes, which do not support all of their requests."""

from pathlib import Path

import pytest

from kvgossip.cli.main import main
from kvgossip.cli.terminal.exit_code import ExitCode
from tests.releases.nodes import MixedCluster
from tests.releases.release import LAST, THIRD, Release, cases_of

pytestmark = pytest.mark.long


@pytest.mark.parametrize("old", cases_of([THIRD, LAST]))
def test_allow_partial_and_a_rewind_work_without_complaint(
    old: Release,
    shared: Path,
    tmp_path: Path,
    monkeypatch: pytest.MonkeyPatch,
    capsys: pytest.CaptureFixture[str],
) -> None:
    (tmp_path / "secret").write_text("a secret for this test")
    file = str(tmp_path / "backup")
    with MixedCluster("backups", tmp_path, tmp_path / "secret") as cluster:
        monkeypatch.setenv("KVGOSSIP_URL", cluster.add("old", old.build(shared)).url)
        cluster.wait_converged()
        assert main(["backup", "--allow-partial", file]) == ExitCode.OK
        assert main(["set", "later", "1"]) == ExitCode.OK
        assert main(["restore", file, "--rewind"]) == ExitCode.OK
        assert not capsys.readouterr().err
        assert main(["get", "later"]) == ExitCode.NOT_FOUND
