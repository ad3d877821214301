"""The file of accounts: what may stand in it, and what its reader says of the rest."""

from pathlib import Path

import pytest

from kvgossip.model.permissions import Act, Permission
from kvgossip.security.auth import accounts_file
from kvgossip.security.auth.accounts_file import (
    AccountsError,
    line_of,
    parse_accounts,
    parse_right,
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


def test_a_file_is_read_as_people_write_it() -> None:
    found = parse_accounts(TEXT, PATH)
    assert list(found) == ["ada", "Zoë Q.", "nobody"]
    assert found["ada"].passwords == (HASH,)
    assert list(found["ada"].rights) == [Permission(Act.READ, "a # b"), Permission(Act.WRITE, "app/")]
    assert len(found["Zoë Q."].tokens) == 2
    assert list(found["Zoë Q."].rights) == [Permission(Act.OPERATE), Permission(Act.READ)]
    assert not found["nobody"].proofs


@pytest.mark.parametrize(
    "change", [str, lambda text: text.replace("\n", "\r\n"), lambda text: text.replace(" ", "\t")]
)
def test_line_ends_tabs_and_a_mark_mean_nothing(tmp_path: Path, change: object) -> None:
    path = tmp_path / "accounts"
    assert callable(change)
    path.write_bytes(b"\xef\xbb\xbf" + change("account ada\n  read app/\n").encode())
    assert list(read_accounts(path)["ada"].rights) == [Permission(Act.READ, "app/")]


@pytest.mark.parametrize(
    ("text", "said"),
    [
        ("read app/", "line 1: the line does not belong to any account; write account NAME above it"),
        (
            "account ada\nhunter2",
            "line 2: the line must begin with one of account, password, token, read, write",
        ),
        ("account ada\npasswd hunter2", "line 2: the line must begin with one of "),
        ("account ada\npassword hunter2", "`kvgossip account password ada --file etc/accounts` to write"),
        ("account ada\ntoken hunter2", "`kvgossip account token ada --file etc/accounts` to write"),
        ("account ada\ntoken sha256:hunter2", "the hash of the token is damaged"),
        ("account ada\npassword scrypt:14:8:5:hunter2", "the hash of the password is damaged"),
        ("account ada\npassword scrypt:a:8:5:hunter2:x", "the hash of the password is damaged"),
        ("account ada\nobserve app/", "observe does not apply to keys"),
        ("account ada\nread app/ # hers", "a comment must be on its own line"),
        ('account ada\nread "app', "not a valid JSON string"),
        ('account ada\nread "\\ud800"', "an unpaired surrogate"),
        ("account", "must have 1 to 64 printable characters"),
        ("account a:b", "with no colon"),
        ("account ada\nread\naccount ada", "line 3: line 1 already defines an account with this name"),
        (f"account a\n{token('x')}\naccount b\n{token('x')}", "line 4: line 2 has the same token"),
        (
            f"account a\n{password('a')}\n{password('b')}\n{password('c')}",
            "line 4: an account can have at most 2 passwords",
        ),
    ],
)
def test_an_error_names_the_line_and_the_remedy_but_no_secret(text: str, said: str) -> None:
    with pytest.raises(AccountsError) as caught:
        parse_accounts(text, PATH)
    message = str(caught.value)
    assert message.startswith("accounts etc/accounts, line ")
    assert said in message
    assert "hunter2" not in message
    assert "\n" not in message


@pytest.mark.parametrize(
    ("content", "said"),
    [
        ("account ada".encode("utf-16"), "is UTF-16: save it as UTF-8"),
        ("account ada".encode("utf-16-le"), "is UTF-16: save it as UTF-8"),
        ("account ada\nread caf\xe9".encode("latin-1"), "line 2 is not UTF-8"),
        (b"#" * 101, "more than 100 bytes"),
        (b"", "has no account: add one with `kvgossip account add"),
        (None, "No such file or directory: add one with `kvgossip account add"),
    ],
)
def test_a_file_that_cannot_be_read_says_what_to_do(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, content: bytes | None, said: str
) -> None:
    monkeypatch.setattr(accounts_file, "FILE_BYTES_MAX", 100)
    if content is not None:
        (tmp_path / "accounts").write_bytes(content)
    with pytest.raises(AccountsError, match=said):
        read_accounts(tmp_path / "accounts")


def test_the_number_of_accounts_is_bounded(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(accounts_file, "ACCOUNTS_MAX", 2)
    with pytest.raises(AccountsError, match="line 3: there are more than 2 accounts"):
        parse_accounts("account a\naccount b\naccount c", PATH)


@pytest.mark.parametrize("prefix", ["", "app/", "a b", " a", "a #b", "#b", '"a"', 'a "b" #c', "ä\n"])
def test_every_right_can_be_written_and_read_again(prefix: str) -> None:
    right = Permission(Act.READ, prefix)
    text = f"account ada\n  {line_of(right)}\n"
    assert list(parse_accounts(text, PATH)["ada"].rights) == [right]
    assert parse_right(line_of(right)) == right
