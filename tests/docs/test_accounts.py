"""docs/SECURITY.md is true of accounts: its example runs, and its file can be read."""

from pathlib import Path

import pytest

from kvgossip.security.auth import accounts_file
from kvgossip.security.auth import authenticator as guard
from kvgossip.security.auth import login_throttle as brake
from kvgossip.security.auth import password_verifier as guesses
from kvgossip.security.auth.accounts_file import parse_accounts
from tests.docs.markdown import blocks, read, rows, section
from tests.docs.nodes import has_curl, run_section

PAGE = read("docs/SECURITY.md")
ABOUT_FILE = section(PAGE, "The accounts file")


@pytest.mark.long
@has_curl
def test_the_example_does_what_it_says(tmp_path: Path) -> None:
    run_section(PAGE, "Accounts", tmp_path, is_served=False, moves_defaults=True)


def test_the_file_is_one_that_a_node_takes() -> None:
    (text,) = blocks(ABOUT_FILE, "")
    assert [(name, len(found.proofs)) for name, found in parse_accounts(text, Path("x")).items()] == [
        ("ada", 1),
        ("ci", 1),
    ]


def test_every_line_that_the_file_may_have_is_explained() -> None:
    explained = {row[0].strip("`").split()[0] for row in rows(ABOUT_FILE)}
    assert explained == {accounts_file.ACCOUNT, *accounts_file._WORDS, "#"}


def test_the_limits_are_those_of_the_code() -> None:
    assert (accounts_file.PASSWORDS_MAX, accounts_file.TOKENS_MAX) == (2, 100)
    assert (brake.FREE_COUNT, brake.FIRST_PAUSE_S, brake.PAUSE_S_MAX, brake.FORGET_S) == (5, 0.5, 60, 600)
    assert guesses.HELD_S_MAX == 2
    assert guard.LOOK_S + guard.SETTLE_S < 2
