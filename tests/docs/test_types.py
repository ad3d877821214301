"""Runs the examples of docs/reference/data-types.md on a real node, and checks its limits."""

from pathlib import Path

import pytest

from kvgossip.api.collections.bulk import CHANGES_MAX
from kvgossip.config import KEY_BYTES_MAX
from kvgossip.model.crdt.counter import COUNTER_VALUE_MAX
from tests.docs.markdown import read, rows, section
from tests.docs.nodes import has_curl, run_page

PAGE = read("docs/reference/data-types.md")


@pytest.mark.slow
@has_curl
def test_the_examples_do_what_they_say(tmp_path: Path) -> None:
    run_page(PAGE, tmp_path)


def test_documented_limits_match_the_code() -> None:
    listed = dict(row[:2] for row in rows(section(PAGE, "Limits")))
    assert f"{COUNTER_VALUE_MAX + 1:,}" in listed["absolute value of a counter"]
    assert listed["collection name and element name combined"].startswith(f"{KEY_BYTES_MAX - 1:,} bytes")
    assert listed["elements in one POST or PATCH"].startswith(f"{CHANGES_MAX:,}, ")
