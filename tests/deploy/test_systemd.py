"""docker/systemd: systemd understands the unit, and the unit agrees with the command line."""

import os
import re
import shutil
import subprocess
from pathlib import Path

import pytest

from kvgossip.cli.host.serve import OPEN_FILES_MAX
from kvgossip.cli.main import build_parser
from kvgossip.terminal.exit_code import CommandError, ExitCode
from tests.deploy.documents import settings_of
from tests.deploy.systemd_unit import DROP_IN, UNIT, directives, environment
from tests.suites import cases
from tests.waiting import DEADLINE_S

STOP_S_MAX = 10
"""How long an orderly stop may take."""
EXPOSURE_MAX = 20
"""Tenths of the score of ``systemd-analyze security``: from 0, confined, to 100."""


def directive(name: str) -> str:
    (value,) = directives()[name]
    return value


def installed(directory: Path, text: str) -> Path:
    """Write the unit with a stub executable, because systemd checks that it exists."""
    program = directory / "kvgossip"
    program.write_text("#!/bin/sh\n")
    program.chmod(0o755)
    unit = directory / UNIT.name
    unit.write_text(text.replace("/opt/kvgossip/bin/kvgossip", str(program)))
    return unit


def analyze(*arguments: str) -> subprocess.CompletedProcess[str]:
    found = shutil.which("systemd-analyze")
    if found is None:
        missing = "systemd-analyze is missing, so the unit was only read: install Debian's package systemd"
        if os.environ.get("CI"):
            pytest.fail(missing)
        pytest.skip(missing)
    return subprocess.run(
        [found, *arguments], capture_output=True, text=True, timeout=DEADLINE_S, check=False
    )


def test_systemd_understands_every_line(tmp_path: Path) -> None:
    response = analyze("verify", "--man=no", str(installed(tmp_path, UNIT.read_text() + DROP_IN.read_text())))
    assert response.returncode == 0
    assert UNIT.name not in response.stderr, response.stderr


@cases(
    ("line", "wrong"),
    [
        ("ProtectSystem=strict", "ProtectSystem=strictly"),
        ("LockPersonality=yes", "LockPersonalty=yes"),
        ("Restart=on-failure", "Restart=on-failures"),
        ("SystemCallFilter=@system-service", "SystemCallFilter=@system-services"),
    ],
    quick=1,
)
def test_systemd_notices_a_mistake(line: str, wrong: str, tmp_path: Path) -> None:
    text = UNIT.read_text()
    assert line in text
    response = analyze("verify", "--man=no", str(installed(tmp_path, text.replace(line, wrong))))
    assert UNIT.name in response.stderr


def test_systemd_finds_the_service_well_confined(tmp_path: Path) -> None:
    unit = str(installed(tmp_path, UNIT.read_text()))
    score = f"--threshold={EXPOSURE_MAX}"
    assert analyze("security", "--offline=true", score, unit).returncode == 0
    bare = installed(tmp_path, "[Service]\nExecStart=/opt/kvgossip/bin/kvgossip serve\n")
    assert analyze("security", "--offline=true", score, str(bare)).returncode != 0


def test_the_unit_starts_a_command_that_exists() -> None:
    program, *arguments = directive("ExecStart").split()
    assert program.endswith("/bin/kvgossip")
    assert build_parser().parse_args(arguments).path == ("serve",)


def test_the_environment_is_one_that_a_node_starts_with() -> None:
    settings = settings_of(environment())
    assert str(settings.data_dir) == f"/var/lib/{directive('StateDirectory')}"
    loaded = dict(text.split(":") for text in directives()["LoadCredential"])
    given = (
        *(settings.secret_file, settings.tls_cert, settings.tls_key, settings.tls_ca),
        settings.accounts,
    )
    assert {str(path) for path in given} == {f"/run/credentials/{UNIT.name}/{name}" for name in loaded}
    assert directive("EnvironmentFile") == "-/etc/kvgossip/kvgossip.env"
    assert settings.seeds


def test_misspelled_variable_would_be_noticed() -> None:
    with pytest.raises(CommandError, match="KVGOSSIP_LISTEN"):
        settings_of(environment() | {"KVGOSSIP_LISTENS": ":7700"})


def test_it_is_restarted_unless_the_usage_is_wrong_and_has_the_time_to_stop() -> None:
    assert directive("Restart") == "on-failure"
    assert directive("RestartPreventExitStatus") == str(ExitCode.USAGE.value)
    assert directive("OOMPolicy") == "continue", "the default stops the node when its Lua process is killed"
    assert not {"ExecStartPre", "ExecStopPost"} & set(directives()), "both break this unit on systemd 247"
    assert int(directive("TimeoutStopSec")) > STOP_S_MAX
    assert int(directive("LimitNOFILE")) >= OPEN_FILES_MAX
    assert not re.search(r"^KillSignal", UNIT.read_text(), re.MULTILINE), "SIGTERM is the default"
