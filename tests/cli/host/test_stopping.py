"""A command that changes local files says what it has done if Ctrl-C or a closed pipe stops it."""

from pathlib import Path
from unittest.mock import Mock

import pytest

from kvgossip.cli.main import main
from kvgossip.terminal.exit_code import ExitCode
from kvgossip.terminal.stdout import StdoutError
from tests.store.damage import fill


@pytest.mark.parametrize("cause", [KeyboardInterrupt(), StdoutError(BrokenPipeError())])
@pytest.mark.parametrize(
    ("command", "step", "report"),
    [
        ("repair --data-dir .", "store.sqlite.repair.mark_complete", "run the command again"),
        ("repair --data-dir .", "cli.host.repair.pluralize", "the repair is complete"),
        ("rename new --data-dir .", "store.sqlite.store.SqliteStore.get_meta", "run the command again"),
        ("certs tls n1 n2", "cli.host.certificate_directory._names", "run the command again"),
        ("account add a --token --file f", "cli.host.account.print_result", "f has already changed"),
        ("account add a --token --file f", "cli.host.account.change_file", ""),
    ],
)
def test_a_stopped_command_reports_its_changes(
    tmp_path: Path, monkeypatch, capsys, cause: BaseException, command: str, step: str, report: str
) -> None:
    if "--data-dir" in command:
        fill(tmp_path)
    monkeypatch.chdir(tmp_path)
    monkeypatch.setattr(f"kvgossip.{step}", Mock(side_effect=cause))
    assert main(command.split()) != ExitCode.OK
    err = capsys.readouterr().err
    assert report in err if report else err == ""
