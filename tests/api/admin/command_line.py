"""Runs the command line against a loopback node."""

import pytest

from kvgossip.cli.main import main
from tests.api.server import RunningServer, url_of

Captured = pytest.CaptureFixture[str]


def run(server: RunningServer, *argv: object) -> int:
    return main([*map(str, argv), "--url", url_of(server)])
