"""Runs the first requests of the tour. Its three machines are in ``tests/faults/hosts``."""

from pathlib import Path

import pytest

from tests.docs.markdown import read
from tests.docs.nodes import has_curl, run_section


@pytest.mark.slow
@has_curl
@pytest.mark.parametrize("title", ["Store a key", "Keep conflicting values"])
def test_the_requests_get_the_responses_shown(tmp_path: Path, title: str) -> None:
    run_section(read("docs/start/tour.md"), title, tmp_path, start_node=True)
