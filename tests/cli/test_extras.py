"""A command that needs an optional dependency advises pip only where pip exists."""

import socket
import sys
from importlib.machinery import ModuleSpec
from importlib.util import module_from_spec
from pathlib import Path

import pytest

from kvgossip.cli.main import main
from tests.cli.commands import Captured


@pytest.mark.parametrize("has_pip", [True, False])
@pytest.mark.parametrize(
    ("command", "module", "extra"),
    [
        ("bench partition --plot heal.png", "matplotlib", "plots"),
        ("import redis://{address} --url {address}", "redis", "redis"),
    ],
)
def test_the_advice_fits_the_environment(
    command: str,
    module: str,
    extra: str,
    has_pip: bool,
    tmp_path: Path,
    monkeypatch: pytest.MonkeyPatch,
    capsys: Captured,
) -> None:
    monkeypatch.chdir(tmp_path)
    monkeypatch.setitem(sys.modules, module, None)
    monkeypatch.setitem(sys.modules, "pip", module_from_spec(ModuleSpec("pip", None)) if has_pip else None)
    with socket.socket() as unused:
        unused.bind(("127.0.0.1", 0))
        assert main(command.format(address=f"127.0.0.1:{unused.getsockname()[1]}").split()) != 0
    message = capsys.readouterr().err
    assert f"kvgossip[{extra}]" in message
    assert ("pip install" in message) is (sys.executable in message) is has_pip
    assert ("Docker image" in message) is not has_pip
