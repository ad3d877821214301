"""Fixtures and prerequisite checks for the fault tests on real processes (see tests/FAULTS.md)."""

import os
import shutil
import warnings
from collections.abc import Callable, Iterator
from contextlib import ExitStack
from typing import NoReturn

import pytest

from kvgossip.lab.local_cluster import LocalCluster
from tests.faults.forked_nodes import ForkedCluster

MakeCluster = Callable[..., LocalCluster]


def cannot_run(reason: str) -> NoReturn:
    """Skip a test that this machine cannot run, with a warning. With ``CI=true``, fail instead."""
    if os.environ.get("CI") == "true":
        pytest.fail(f"this row cannot run here: {reason}")
    warnings.warn(f"A ROW OF THE FAULT MATRIX DID NOT RUN: {reason}", stacklevel=3)
    pytest.skip(reason)


def need(*programs: str, root: bool = False) -> None:
    """Skip the test unless the programs are installed and, if ``root`` is set, it runs as root."""
    for program in programs:
        if shutil.which(program) is None:
            cannot_run(f"{program} is not installed")
    if root and os.geteuid() != 0:
        cannot_run("this needs root")


@pytest.fixture
def make_cluster(request: pytest.FixtureRequest) -> Iterator[MakeCluster]:
    """``LocalCluster``, stopped and removed at the end of the test. The fault tests fork their nodes."""
    cluster_type = ForkedCluster if request.node.get_closest_marker("root") else LocalCluster
    with ExitStack() as cleanup:
        yield lambda count, **options: cleanup.enter_context(cluster_type(count, **options))
