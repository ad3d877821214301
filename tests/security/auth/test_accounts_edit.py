"""Tests that editing the accounts file leaves the rest of its text unchanged."""

from pathlib import Path

import pytest

from kvgossip.security.auth.accounts_file import (
    AccountDefinition,
    AccountsError,
    parse_accounts,
    with_account,
    with_lines,
    with_replicate_line,
    without_account,
)

TEXT = """\
# the team
account ada
    read a/
    # her own
    write b/

# machines
account ci
  operate
"""


def account(text: str, name: str) -> AccountDefinition:
    return parse_accounts(text, Path("accounts"))[name]


def test_new_line_follows_lines_of_its_kind_with_their_indentation() -> None:
    assert with_lines(TEXT, account(TEXT, "ada"), ["read c/"]) == TEXT.replace(
        "    read a/\n", "    read a/\n    read c/\n"
    )
    assert with_lines(TEXT, account(TEXT, "ci"), ["observe"]) == TEXT + "  observe\n"


def test_line_is_replaced_in_place() -> None:
    changed = with_lines(TEXT, account(TEXT, "ada"), ["read c/"], replaces=lambda line: line == "read a/")
    assert changed == TEXT.replace("read a/", "read c/")


def test_removing_an_account_keeps_the_surrounding_comments() -> None:
    assert without_account(TEXT, account(TEXT, "ada")) == "# the team\n\n# machines\naccount ci\n  operate\n"


@pytest.mark.parametrize("newline", ["\n", "\r\n"])
@pytest.mark.parametrize("has_final_newline", [True, False])
def test_line_endings_are_preserved(newline: str, has_final_newline: bool) -> None:
    before = (
        TEXT.replace("\n", newline)
        if has_final_newline
        else TEXT.replace("\n", newline).removesuffix(newline)
    )
    after = with_account(before, "eve", ["read"])
    after = with_lines(after, account(after, "eve"), ["observe"])
    after = with_lines(after, account(after, "ci"), ["read"])
    assert after.replace(newline, "\n") == TEXT + "  read\naccount eve\n  read\n  observe\n"


@pytest.mark.parametrize("newline", ["\n", "\r\n"])
def test_replicate_line_marks_the_accounts_above_it_and_moves_to_the_end(newline: str) -> None:
    def marks(text: str) -> list[bool]:
        return [each.is_replicated for each in parse_accounts(text, Path("accounts")).values()]

    original = TEXT.replace("\n", newline)
    marked = with_replicate_line(original.rstrip())
    assert marked.splitlines() == [*TEXT.splitlines(), "replicate"]
    assert with_replicate_line(with_replicate_line(original)) == f"{original}replicate{newline}"
    extended = with_account(marked, "rescue", ["operate"])
    assert (marks(original), marks(extended)) == ([False, False], [True, True, False])
    assert marks(with_lines(extended, account(extended, "ci"), ["observe"])) == [True, True, False]
    assert marks(without_account(extended, account(extended, "ci"))) == [True, False]
    again = with_replicate_line(extended)
    assert (marks(again), again.count("replicate")) == ([True, True, True], 1)


@pytest.mark.parametrize("ending", ["replicate\noperate\n", "replicate ada\n", "replicate\naccount ada\n"])
def test_replicate_line_takes_no_argument_and_ends_an_account(ending: str) -> None:
    with pytest.raises(AccountsError):
        parse_accounts(TEXT + ending, Path("accounts"))
