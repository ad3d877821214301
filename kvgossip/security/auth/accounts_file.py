"""The file of accounts: lines, so that people can read, edit and comment it.

::

    # who may do what
    account ada
      password scrypt:…
      write app/
    account ci
      token sha256:…
      read
      operate

A line that begins with ``account`` begins an account, and those below it, up to the next, say how it proves
itself and what it may do. Space at the start of a line means nothing. A comment has a line of its own.

An account may have several passwords and tokens, so that one can be changed without a moment in which neither
works. One without any is locked: it keeps its rights, and nobody can use it.

An error names the file and the line, and never shows what stands there: it may be a password.
"""

import json
from codecs import BOM_UTF8, BOM_UTF16_BE, BOM_UTF16_LE
from collections.abc import Mapping
from dataclasses import dataclass
from pathlib import Path
from shlex import quote

from kvgossip.errors import LocalError
from kvgossip.model.permissions import Act, Permission, Permissions, RightError
from kvgossip.security.auth.password_hash import PasswordHash, ProofError, check_token_hash, composed
from kvgossip.security.files import replace_lone_cr

FILE_BYTES_MAX = 16 << 20
ACCOUNTS_MAX = 20_000
PASSWORDS_MAX = 2
"""The old one and the new one: a wrong guess costs as much time as both."""
TOKENS_MAX = 100
NAME_CHARS_MAX = 64

ACCOUNT, PASSWORD, TOKEN = "account", "password", "token"
_WORDS = (PASSWORD, TOKEN, *Act)
_COMMENT = " #"
_QUOTE = '"'


class AccountsError(LocalError):
    """The file of accounts is missing or broken. The message is one line: the cause and the remedy."""


class UnreadableError(AccountsError):
    """The system does not let the file be read now. That may pass without a change of the file."""


@dataclass(frozen=True, slots=True)
class Listed:
    """One account, as the file has it."""

    name: str
    passwords: tuple[str, ...]
    """Hashes, as the file has them, and so are those of ``tokens``."""
    tokens: tuple[str, ...]
    rights: Permissions
    first: int
    """The index of its first line."""
    last: int
    """The index of its last line that is no comment and not empty."""

    @property
    def proofs(self) -> tuple[str, ...]:
        return self.passwords + self.tokens


def read_accounts(path: Path, before: Mapping[str, Listed] | None = None) -> dict[str, Listed]:
    """The accounts by their names. ``before``: those that are in force, if any.

    Raises ``AccountsError``, also if there is none, or the file seems to be cut off.
    """
    text = read_text(path)
    found = parse_accounts(text, path)
    if not found:
        raise AccountsError(f"accounts {path} has no account: {_how_to_add(path)}")
    if before is not None:
        _check_end(text, list(found.values())[-1], before, path)
    return found


def read_text(path: Path) -> str:
    """The file, without a byte-order mark, and with LF or CRLF as line ends. Raises ``AccountsError``."""
    try:
        with path.open("rb") as file:
            content = file.read(FILE_BYTES_MAX + 1)
    except OSError as error:
        remedy = {
            FileNotFoundError: f": {_how_to_add(path)}",
            PermissionError: "; the user that reads it must own it (chown)",
        }.get(type(error), "")
        raise UnreadableError(f"accounts {path} cannot be read: {error.strerror}{remedy}") from None
    if len(content) > FILE_BYTES_MAX:
        raise AccountsError(f"accounts {path} has more than {FILE_BYTES_MAX:,} bytes, the limit")
    if content.startswith((BOM_UTF16_LE, BOM_UTF16_BE)) or 0 in content[:4]:
        raise AccountsError(f"accounts {path} is UTF-16: save it as UTF-8")
    content = replace_lone_cr(content)
    try:
        return content.removeprefix(BOM_UTF8).decode()
    except UnicodeDecodeError as error:
        number = content.count(b"\n", 0, error.start) + 1
        raise AccountsError(f"accounts {path}, line {number} is not UTF-8: save the file as UTF-8") from None


def parse_accounts(text: str, path: Path) -> dict[str, Listed]:
    """The accounts by their names, in the order of the file. ``path`` is for the messages.

    Raises ``AccountsError``.
    """
    reader = _Reader()
    for index, line in enumerate(text.split("\n")):
        content = line.strip()
        if not content or content.startswith("#"):
            continue
        try:
            reader.read(index, content)
        except ProofError as error:
            word = content.split()[0]
            command = f"kvgossip account {word} {quote(reader.name)} --file {quote(str(path))}"
            remedy = f"remove the line, and run `{command}` to write a valid one"
            raise AccountsError(f"accounts {path}, line {index + 1}: {error}; {remedy}") from None
        except (_LineError, RightError) as error:
            raise AccountsError(f"accounts {path}, line {index + 1}: {error}") from None
    reader.end_account()
    return reader.found


def check_name(name: str) -> str:
    """``name`` in the form in which names are compared. Raises ``AccountsError`` if it is none."""
    name = composed(name)
    if not 0 < len(name) <= NAME_CHARS_MAX or not name.isprintable() or name != name.strip() or ":" in name:
        raise AccountsError(
            f"an account name must have 1 to {NAME_CHARS_MAX} printable characters, with no colon, and no"
            " space at either end"
        )
    if _COMMENT in f" {name}":
        raise AccountsError("an account name cannot contain a word that begins with #")
    return name


def parse_right(line: str) -> Permission:
    """Raises ``RightError``."""
    right = Permission.parse(" ".join(line.split(None, 1)))
    try:
        right.prefix.encode()
    except UnicodeEncodeError:
        raise RightError("the prefix contains an unpaired surrogate, which no key can contain") from None
    return right


def line_of(right: Permission) -> str:
    """A right as the file has it."""
    line = str(right)
    is_plain = _COMMENT not in line or line.startswith(f"{right.act} {_QUOTE}")
    return line if is_plain else f"{right.act} {json.dumps(right.prefix)}"


class _LineError(Exception):
    """What is wrong with a line, and how to mend it."""


class _Reader:
    """Takes line after line, and makes accounts of them."""

    def __init__(self) -> None:
        self.found: dict[str, Listed] = {}
        self.name = ""
        """That of the account to which the next line belongs; empty before the first."""
        self._begin("", 0)
        self._lines_of_tokens: dict[str, int] = {}

    def read(self, index: int, content: str) -> None:
        """Raises ``_LineError``, ``RightError`` or ``ProofError``."""
        word, *others = content.split(None, 1)
        rest = others[0] if others else ""
        if _COMMENT in content and not rest.startswith(_QUOTE):
            raise _LineError(
                "a comment must be on its own line; put a prefix that contains # in quotation marks"
            )
        if word == ACCOUNT:
            self.end_account()
            self._begin(self._new_name(rest), index)
            return
        if word not in _WORDS:
            raise _LineError(f"the line must begin with one of {', '.join((ACCOUNT, *_WORDS))}")
        if not self.name:
            raise _LineError("the line does not belong to any account; write account NAME above it")
        self._last = index
        if word == PASSWORD:
            PasswordHash.parse(rest)
            self._passwords.append(rest)
        elif word == TOKEN:
            check_token_hash(rest)
            if rest in self._lines_of_tokens:
                raise _LineError(f"line {self._lines_of_tokens[rest]} has the same token; remove one of them")
            self._lines_of_tokens[rest] = index + 1
            self._tokens.append(rest)
        else:
            self._rights.append(parse_right(content))
        if len(self._passwords) > PASSWORDS_MAX:
            raise _LineError(f"an account can have at most {PASSWORDS_MAX} passwords; remove the old ones")
        if len(self._tokens) > TOKENS_MAX:
            raise _LineError(f"an account can have at most {TOKENS_MAX} tokens; remove the old ones")

    def end_account(self) -> None:
        if self.name:
            self.found[self.name] = Listed(
                self.name,
                tuple(self._passwords),
                tuple(self._tokens),
                Permissions(self._rights),
                self._first,
                self._last,
            )

    def _begin(self, name: str, index: int) -> None:
        self.name = name
        self._first = self._last = index
        self._passwords: list[str] = []
        self._tokens: list[str] = []
        self._rights: list[Permission] = []

    def _new_name(self, text: str) -> str:
        try:
            name = check_name(text)
        except AccountsError as error:
            raise _LineError(str(error)) from None
        if name in self.found:
            number = self.found[name].first + 1
            raise _LineError(f"line {number} already defines an account with this name; merge the two")
        if len(self.found) == ACCOUNTS_MAX:
            raise _LineError(f"there are more than {ACCOUNTS_MAX:,} accounts, the limit")
        return name


def _check_end(text: str, last: Listed, before: Mapping[str, Listed], path: Path) -> None:
    """Raise ``AccountsError`` if the last line is the beginning of one that was there before.

    A full disk or a copy that stops cuts a file off. Half of ``write app/`` would give more than all of it.
    Many editors leave out the end of the last line, so that alone means nothing.
    """
    line = text.rpartition("\n")[2].strip()
    if last.name not in before or not line.startswith((Act.READ, Act.WRITE)):
        return
    right, rights = parse_right(line), set(before[last.name].rights)
    if right not in rights and any(
        old.act is right.act and old.prefix.startswith(right.prefix) for old in rights
    ):
        number = text.count("\n") + 1
        raise AccountsError(
            f"accounts {path}, line {number}: the file may be truncated, because this line has no line break"
            " and would grant more permissions than before; if it is complete, add a line break"
        )


def _how_to_add(path: Path) -> str:
    return f"add one with `kvgossip account add NAME --write PREFIX --file {quote(str(path))}`"
