"""Tests the syntax of the accounts file, and the parser's error messages."""

from pathlib import Path

import pytest

from kvgossip.model.permissions import Action, Permission
from kvgossip.security.auth import accounts_file
from kvgossip.security.auth.accounts_file import (
    AccountsError,
    format_permission,
    parse_accounts,
    parse_permission,
    read_accounts,
)
from tests.security.accounts import password, token

PATH = Path("etc/accounts")
HASH = password("secret").removeprefix("password ")
TEXT = f"""
# who may do what
account ada
    password {HASH}
    write app/
  # a comment inside
    read "a # b"

account Zoë Q.
{token("one")}
{token("two")}
read
operate
account nobody
"""


def test_comments_indentation_and_quoted_prefixes_are_parsed() -> None:
    accounts = parse_accounts(TEXT, PATH)
    assert list(accounts) == ["ada", "Zoë Q.", "nobody"]
    assert accounts["ada"].passwords == (HASH,)
    assert list(accounts["ada"].permissions) == [
        Permission(Action.READ, "a # b"),
        Permission(Action.WRITE, "app/"),
    ]
    assert len(accounts["Zoë Q."].tokens) == 2
    assert list(accounts["Zoë Q."].permissions) == [Permission(Action.OPERATE), Permission(Action.READ)]
    assert not accounts["nobody"].credential_hashes


@pytest.mark.parametrize(
    "change", [str, lambda text: text.replace("\n", "\r\n"), lambda text: text.replace(" ", "\t")]
)
def test_line_endings_tabs_and_bom_are_ignored(tmp_path: Path, change: object) -> None:
    path = tmp_path / "accounts"
    assert callable(change)
    path.write_bytes(b"\xef\xbb\xbf" + change("account ada\n  read app/\n").encode())
    assert list(read_accounts(path)["ada"].permissions) == [Permission(Action.READ, "app/")]


@pytest.mark.parametrize(
    ("text", "expected"),
    [
        ("read app/", "account NAME"),
        ("account ada\nhunter2", "account, password, token, read, write"),
        ("account ada\npasswd hunter2", "line 2: "),
        ("account ada\npassword hunter2", "`kvgossip account password ada --file etc/accounts` to write"),
        ("account ada\ntoken hunter2", "`kvgossip account token ada --file etc/accounts` to write"),
        ("account ada\ntoken sha256:hunter2", "token is damaged"),
        ("account ada\npassword scrypt:14:8:5:hunter2", "password is damaged"),
        ("account ada\npassword scrypt:a:8:5:hunter2:x", "password is damaged"),
        ("account ada\nobserve app/", "observe does not apply to keys"),
        ("account ada\nread app/ # hers", "its own line"),
        ('account ada\nread "app', "JSON string"),
        ('account ada\nread "\\ud800"', "an unpaired surrogate"),
        ("account", "must have 1 to 64 printable characters"),
        ("account a:b", "with no colon"),
        ("account ada\nread\naccount ada", "line 3: line 1 "),
        (f"account a\n{token('x')}\naccount b\n{token('x')}", "line 4: line 2 "),
        pytest.param(
            f"account a\n{password('a')}\n{password('b')}\n{password('c')}",
            "line 4: an account can have at most 2 passwords",
            id="three passwords",  # the salts differ between the workers of a run
        ),
    ],
)
def test_an_error_names_the_line_and_the_remedy_but_no_secret(text: str, expected: str) -> None:
    with pytest.raises(AccountsError) as caught:
        parse_accounts(text, PATH)
    message = str(caught.value)
    assert message.startswith("accounts etc/accounts, line ")
    assert expected in message
    assert "hunter2" not in message
    assert "\n" not in message


@pytest.mark.parametrize(
    ("content", "expected"),
    [
        ("account ada\nread caf\xe9".encode("latin-1"), "is not valid UTF-8 at line 2"),
        (b"#" * 101, "more than 100 bytes"),
        (b"", "has no account: add one with `kvgossip account add"),
        (None, "No such file or directory: add one with `kvgossip account add"),
    ],
)
def test_a_file_that_cannot_be_read_says_what_to_do(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, content: bytes | None, expected: str
) -> None:
    monkeypatch.setattr(accounts_file, "FILE_BYTES_MAX", 100)
    if content is not None:
        (tmp_path / "accounts").write_bytes(content)
    with pytest.raises(AccountsError, match=expected):
        read_accounts(tmp_path / "accounts")


def test_the_number_of_accounts_is_bounded(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(accounts_file, "ACCOUNTS_MAX", 2)
    with pytest.raises(AccountsError, match=r"line 3: .*2 accounts"):
        parse_accounts("account a\naccount b\naccount c", PATH)


@pytest.mark.parametrize("prefix", ["", "app/", "a b", " a", "a #b", "#b", '"a"', 'a "b" #c', "ä\n"])
def test_every_permission_round_trips(prefix: str) -> None:
    permission = Permission(Action.READ, prefix)
    text = f"account ada\n  {format_permission(permission)}\n"
    assert list(parse_accounts(text, PATH)["ada"].permissions) == [permission]
    assert parse_permission(format_permission(permission)) == permission
