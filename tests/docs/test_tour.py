"""Runs the first requests of the tour. Its three machines are in ``tests/faults/hosts``."""

from pathlib import Path

import pytest

from tests.docs.markdown import read
from tests.docs.nodes import has_curl, run_section


@pytest.mark.long
@has_curl
def test_a_key_is_stored_and_read_back(tmp_path: Path) -> None:
    run_section(read("docs/start/tour.md"), "Store a key", tmp_path, start_node=True)
