"""Runs the console examples of docs/guides/history.md against a real node, and checks its tables."""

import pytest

from kvgossip.model.history.policy import POLICIES_MAX, VERSIONS_MAX
from kvgossip.replica.history.reader import VersionState
from kvgossip.service.history.revert_plan import RevertAction
from tests.docs.markdown import read, rows, section
from tests.docs.nodes import has_curl, run_section

PAGE = read("docs/guides/history.md")


@pytest.mark.slow
def test_the_guide_undoes_the_mistake(tmp_path):
    run_section(PAGE, "Undoing a mistake", tmp_path, start_node=True)


@pytest.mark.slow
@has_curl
def test_the_http_examples_do_what_they_say(tmp_path):
    run_section(PAGE, "HTTP API", tmp_path, start_node=True)


def test_the_tables_list_every_state_action_and_limit():
    for title, values in (
        ("What a partition overwrote", VersionState),
        ("How a revert decides", RevertAction),
    ):
        assert {row[0].strip("`") for row in rows(section(PAGE, title))} == {
            member.value for member in values
        }
    limits = dict(map(tuple, rows(section(PAGE, "Cost and limits"))))
    assert (limits["versions per key"], limits["policies"]) == (f"1 to {VERSIONS_MAX:,}", f"{POLICIES_MAX:,}")
