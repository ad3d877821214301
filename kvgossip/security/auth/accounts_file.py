"""Parses and edits the accounts file, a line-based format that operators can edit and comment by hand.

::

    # a comment
    account ada
      password scrypt:…
      write app/
    account ci
      token sha256:…
      read
      operate

An ``account`` line starts an account, and the following lines list its credentials and permissions.
Indentation is ignored. A comment must be on its own line. The line ``replicate`` opts the cluster in to
replicated accounts, starting with those above it (``runtime/accounts/enforcement.py``).

An account may have several passwords and tokens, so that they can be rotated without downtime. An account
without any is locked: it keeps its permissions, but cannot log in.

Errors give the file and the line number but never the line's content, which could be a password.

An edit preserves the comments and the order of the file. An ``AccountDefinition`` holds line numbers, so it
must have been parsed from the text that is edited.
"""

import json
from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass, replace
from pathlib import Path
from shlex import quote
from typing import Any, NamedTuple

from kvgossip.decoding import DecodingError, decode_text
from kvgossip.errors import LocalError
from kvgossip.model.permissions import Action, InvalidPermissionError, Permission, Permissions
from kvgossip.security.auth.password_hash import (
    CredentialFormatError,
    PasswordHash,
    check_token_hash,
    credential_id,
    normalize_nfc,
)

FILE_BYTES_MAX = 16 << 20
ACCOUNTS_MAX = 20_000
PASSWORDS_MAX = 2
"""Enough for a rotation. The limit is low because a login attempt is hashed once per password."""
TOKENS_MAX = 100
NAME_CHARS_MAX = 64

ACCOUNT, PASSWORD, TOKEN, REPLICATE = "account", "password", "token", "replicate"
_KEYWORDS = (PASSWORD, TOKEN, *Action)
_COMMENT = " #"
_QUOTE = '"'


class AccountsError(LocalError):
    """The accounts file is missing or invalid. The one-line message gives the cause and the fix."""


class AccountsUnreadableError(AccountsError):
    """An OS error prevented reading the file. A retry may succeed even if the file is unchanged."""


@dataclass(frozen=True, slots=True)
class Account:
    """An authenticated account, with the credential that it used."""

    name: str
    credential_hash: str
    """The hash of the password or token that was presented. The account may have others."""
    permissions: Permissions


class CredentialInfo(NamedTuple):
    """What a listing shows of a password or token. A file records neither the time nor the node."""

    id: str
    type: str
    created_ms: int | None = None
    node: str | None = None


@dataclass(frozen=True, slots=True)
class AccountDefinition:
    name: str
    passwords: tuple[str, ...]
    """Password hashes. ``tokens`` also holds hashes."""
    tokens: tuple[str, ...]
    permissions: Permissions
    first_line: int = 0
    """The zero-based index of the ``account`` line."""
    last_line: int = 0
    """The index of the account's last line that is neither blank nor a comment."""
    is_replicated: bool = False
    """True if it stands above the line ``replicate``."""

    @property
    def credential_hashes(self) -> tuple[str, ...]:
        return self.passwords + self.tokens

    def summary(self, credentials: Sequence[CredentialInfo] | None = None) -> dict[str, Any]:
        """Describe the account for a listing, without its hashes. The ledger supplies ``credentials``."""
        if credentials is None:
            credentials = [
                *(CredentialInfo(credential_id(hashed), PASSWORD) for hashed in self.passwords),
                *(CredentialInfo(credential_id(hashed), TOKEN) for hashed in self.tokens),
            ]
        counts = {"passwords": len(self.passwords), "tokens": len(self.tokens)}
        return {
            "name": self.name,
            **counts,
            "rights": [str(permission) for permission in self.permissions],
            "credentials": [credential._asdict() for credential in credentials],
        }


def read_accounts(
    path: Path, previous: Mapping[str, AccountDefinition] | None = None
) -> dict[str, AccountDefinition]:
    """Load the accounts by name. On a reload, ``previous`` holds the active ones.

    Raises ``AccountsError``, also if the file has no accounts or appears to be truncated.
    """
    text = read_text(path)
    accounts = parse_accounts(text, path)
    if not accounts:
        raise AccountsError(f"accounts {path} has no account: {_how_to_add(path)}")
    if previous is not None:
        _check_not_truncated(text, list(accounts.values())[-1], previous, path)
    return accounts


def read_text(path: Path) -> str:
    """Return the text, with CRLF if the file has it, so that edits keep it. Raises ``AccountsError``."""
    try:
        with path.open("rb") as file:
            content = file.read(FILE_BYTES_MAX + 1)
    except OSError as error:
        remedy = {
            FileNotFoundError: f": {_how_to_add(path)}",
            PermissionError: "; the user that reads it must own it (chown)",
        }.get(type(error), "")
        raise AccountsUnreadableError(f"accounts {path} cannot be read: {error.strerror}{remedy}") from None
    if len(content) > FILE_BYTES_MAX:
        raise AccountsError(f"accounts {path} has more than {FILE_BYTES_MAX:,} bytes, the limit")
    try:
        return decode_text(content).replace("\n", "\r\n" if b"\r\n" in content else "\n")
    except DecodingError as error:
        raise AccountsError(f"accounts {path} {error}") from None


def parse_accounts(text: str, path: Path) -> dict[str, AccountDefinition]:
    """Return the accounts by name, in file order. ``path`` is used only in error messages.

    Raises ``AccountsError``.
    """
    parser = _AccountsParser()
    for index, line in enumerate(text.split("\n")):
        content = line.strip()
        if not content or content.startswith("#"):
            continue
        try:
            parser.parse_line(index, content)
        except CredentialFormatError as error:
            keyword = content.split()[0]
            command = f"kvgossip account {keyword} {quote(parser.name)} --file {quote(str(path))}"
            remedy = f"remove the line, and run `{command}` to write a valid one"
            raise AccountsError(f"accounts {path}, line {index + 1}: {error}; {remedy}") from None
        except (_LineError, InvalidPermissionError) as error:
            raise AccountsError(f"accounts {path}, line {index + 1}: {error}") from None
    parser.end_account()
    return parser.accounts


def check_name(name: str) -> str:
    """Return the normalized account name. Raises ``AccountsError`` if it is invalid."""
    name = normalize_nfc(name)
    if not 0 < len(name) <= NAME_CHARS_MAX or not name.isprintable() or name != name.strip() or ":" in name:
        raise AccountsError(
            f"an account name must have 1 to {NAME_CHARS_MAX} printable characters, with no colon, and no"
            " space at either end"
        )
    if _COMMENT in f" {name}":
        raise AccountsError("an account name cannot contain a word that begins with #")
    return name


def parse_permission(line: str) -> Permission:
    """Raises ``InvalidPermissionError``."""
    permission = Permission.parse(" ".join(line.split(None, 1)))
    try:
        permission.prefix.encode()
    except UnicodeEncodeError:
        raise InvalidPermissionError(
            "the prefix contains an unpaired surrogate, which no key can contain"
        ) from None
    return permission


def format_permission(permission: Permission) -> str:
    """Format a permission for the file, quoting a prefix that would look like a comment."""
    line = str(permission)
    is_unambiguous = _COMMENT not in line or line.startswith(f"{permission.action} {_QUOTE}")
    return line if is_unambiguous else f"{permission.action} {json.dumps(permission.prefix)}"


class _LineError(Exception):
    """An invalid line. The message says how to fix it."""


class _AccountsParser:
    def __init__(self) -> None:
        self.accounts: dict[str, AccountDefinition] = {}
        self.name = ""
        """The name of the current account, or empty before the first."""
        self._begin_account("", 0)
        self._token_lines: dict[str, int] = {}

    def parse_line(self, index: int, content: str) -> None:
        """Raises ``_LineError``, ``InvalidPermissionError`` or ``CredentialFormatError``."""
        keyword, *others = content.split(None, 1)
        rest = others[0] if others else ""
        if _COMMENT in content and not rest.startswith(_QUOTE):
            raise _LineError(
                "a comment must be on its own line; put a prefix that contains # in quotation marks"
            )
        if keyword == ACCOUNT:
            self.end_account()
            self._begin_account(self._check_new_name(rest), index)
            return
        if content == REPLICATE:
            self.end_account()
            self._begin_account("", index)
            self.accounts = {name: replace(each, is_replicated=True) for name, each in self.accounts.items()}
            return
        if keyword not in _KEYWORDS:
            raise _LineError(f"the line must begin with one of {', '.join((ACCOUNT, *_KEYWORDS))}")
        if not self.name:
            raise _LineError("the line does not belong to any account; write account NAME above it")
        self._last_line = index
        if keyword == PASSWORD:
            PasswordHash.parse(rest)
            self._passwords.append(rest)
        elif keyword == TOKEN:
            check_token_hash(rest)
            if rest in self._token_lines:
                raise _LineError(f"line {self._token_lines[rest]} has the same token; remove one of them")
            self._token_lines[rest] = index + 1
            self._tokens.append(rest)
        else:
            self._permissions.append(parse_permission(content))
        if len(self._passwords) > PASSWORDS_MAX:
            raise _LineError(f"an account can have at most {PASSWORDS_MAX} passwords; remove the old ones")
        if len(self._tokens) > TOKENS_MAX:
            raise _LineError(f"an account can have at most {TOKENS_MAX} tokens; remove the old ones")

    def end_account(self) -> None:
        if self.name:
            self.accounts[self.name] = AccountDefinition(
                self.name,
                tuple(self._passwords),
                tuple(self._tokens),
                Permissions(self._permissions),
                self._first_line,
                self._last_line,
            )

    def _begin_account(self, name: str, index: int) -> None:
        self.name = name
        self._first_line = self._last_line = index
        self._passwords: list[str] = []
        self._tokens: list[str] = []
        self._permissions: list[Permission] = []

    def _check_new_name(self, text: str) -> str:
        try:
            name = check_name(text)
        except AccountsError as error:
            raise _LineError(str(error)) from None
        if name in self.accounts:
            line_number = self.accounts[name].first_line + 1
            raise _LineError(f"line {line_number} already defines an account with this name; merge the two")
        if len(self.accounts) == ACCOUNTS_MAX:
            raise _LineError(f"there are more than {ACCOUNTS_MAX:,} accounts, the limit")
        return name


def _check_not_truncated(
    text: str, last_account: AccountDefinition, previous: Mapping[str, AccountDefinition], path: Path
) -> None:
    """Raise ``AccountsError`` if the last line looks like a truncated previous permission.

    A full disk or an interrupted copy can truncate the file, and a truncated line grants more: ``write app/``
    cut to ``write a`` covers every key that starts with ``a``. A missing final newline alone proves nothing,
    because many editors omit it.
    """
    line = text.rpartition("\n")[2].strip()
    if last_account.name not in previous or not line.startswith((Action.READ, Action.WRITE)):
        return
    permission, permissions = parse_permission(line), set(previous[last_account.name].permissions)
    if permission not in permissions and any(
        old.action is permission.action and old.prefix.startswith(permission.prefix) for old in permissions
    ):
        line_number = text.count("\n") + 1
        raise AccountsError(
            f"accounts {path}, line {line_number}: the file may be truncated, because this line has no"
            " line break and would grant more permissions than before; if it is complete, add a line break"
        )


def _how_to_add(path: Path) -> str:
    return f"add one with `kvgossip account add NAME --write PREFIX --file {quote(str(path))}`"


# -- editing

INDENT = "  "
NEW_FILE_HEADER = (
    "# Accounts and permissions, for `kvgossip serve --accounts`. Edit this file with `kvgossip account`.\n"
)


def with_account(text: str, name: str, lines: Sequence[str]) -> str:
    newline = _newline_of(text)
    block = (f"{ACCOUNT} {name}", *(INDENT + line for line in lines))
    return _with_final_newline(text) + "".join(line + newline for line in block)


def with_replicate_line(text: str) -> str:
    """Return ``text`` with the line ``replicate`` at its end, and nowhere else."""
    kept = "\n".join(line for line in text.split("\n") if line.strip() != REPLICATE)
    return _with_final_newline(kept) + REPLICATE + _newline_of(text)


def without_account(text: str, account: AccountDefinition) -> str:
    """Return ``text`` without ``account``, keeping the comments above and below it."""
    lines = text.split("\n")
    del lines[account.first_line : account.last_line + 1]
    return "\n".join(lines)


def with_lines(
    text: str,
    account: AccountDefinition,
    new_lines: Sequence[str],
    *,
    replaces: Callable[[str], bool] = lambda line: False,
) -> str:
    """Return ``text`` with ``new_lines`` added to ``account``, and matching lines removed.

    ``replaces`` receives each stripped line of the account. The new lines take the position of the first
    match. Without a match, they follow the last line with the same keyword, or else go at the end of the
    account.
    """
    lines = _with_final_newline(text).split("\n")
    body = [
        index for index in range(account.first_line + 1, account.last_line + 1) if _is_directive(lines[index])
    ]
    replaced = [index for index in body if replaces(lines[index].strip())]
    kinds = {line.split()[0] for line in new_lines}
    same_kind = [index for index in body if lines[index].split()[0] in kinds]
    insert_at = replaced[0] if replaced else same_kind[-1] + 1 if same_kind else account.last_line + 1
    sample = lines[body[0]] if body else INDENT
    indent = sample[: len(sample) - len(sample.lstrip())]
    # The lines were split at LF, so in a CRLF file each new line needs its own CR.
    newline = _newline_of(text).removesuffix("\n")
    kept = [line for index, line in enumerate(lines) if index not in replaced]
    kept[insert_at:insert_at] = [indent + line + newline for line in new_lines]
    return "\n".join(kept)


def _newline_of(text: str) -> str:
    return "\r\n" if "\r\n" in text else "\n"


def _with_final_newline(text: str) -> str:
    return text if not text or text.endswith("\n") else text + _newline_of(text)


def _is_directive(line: str) -> bool:
    return bool(line.strip()) and not line.strip().startswith("#")
