"""Changes of the text of the accounts touch only what they must."""

from pathlib import Path

import pytest

from kvgossip.security.auth.accounts_edit import with_account, with_lines, without_account
from kvgossip.security.auth.accounts_file import Listed, parse_accounts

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


def account(text: str, name: str) -> Listed:
    return parse_accounts(text, Path("accounts"))[name]


def test_a_new_line_stands_below_those_of_its_kind_and_like_them() -> None:
    assert with_lines(TEXT, account(TEXT, "ada"), ["read c/"]) == TEXT.replace(
        "    read a/\n", "    read a/\n    read c/\n"
    )
    assert with_lines(TEXT, account(TEXT, "ci"), ["observe"]) == TEXT + "  observe\n"


def test_a_line_takes_the_place_of_another() -> None:
    changed = with_lines(TEXT, account(TEXT, "ada"), ["read c/"], in_place_of=lambda line: line == "read a/")
    assert changed == TEXT.replace("read a/", "read c/")


def test_an_account_goes_without_the_comments_around_it() -> None:
    assert without_account(TEXT, account(TEXT, "ada")) == "# the team\n\n# machines\naccount ci\n  operate\n"


@pytest.mark.parametrize("end", ["\n", "\r\n"])
@pytest.mark.parametrize("is_ended", [True, False])
def test_line_ends_stay_as_they_are(end: str, is_ended: bool) -> None:
    before = TEXT.replace("\n", end) if is_ended else TEXT.replace("\n", end).removesuffix(end)
    after = with_account(before, "eve", ["read"])
    after = with_lines(after, account(after, "eve"), ["observe"])
    after = with_lines(after, account(after, "ci"), ["read"])
    assert after.replace(end, "\n") == TEXT + "  read\naccount eve\n  read\n  observe\n"
