"""Reads, updates and describes the accounts file for ``kvgossip account``."""

import sys
from collections.abc import Callable, Iterable
from pathlib import Path
from typing import TYPE_CHECKING

from kvgossip.cli.terminal.exit_code import CommandError, ExitCode

if TYPE_CHECKING:
    from kvgossip.model.permissions import Permission
    from kvgossip.security.auth.accounts_file import AccountDefinition

Edit = Callable[[str, "dict[str, AccountDefinition]"], str]
"""Maps the file's text and its parsed accounts to the new text. May raise ``CommandError``."""


def load_accounts(path: Path, *, may_be_missing: bool = True) -> "dict[str, AccountDefinition]":
    """The accounts by their names. Raises ``CommandError``."""
    from kvgossip.security.auth.accounts_file import AccountsError, parse_accounts, read_text

    if may_be_missing and not path.exists():
        return {}
    try:
        return parse_accounts(read_text(path), path)
    except AccountsError as error:
        raise CommandError(str(error)) from None


def load_account(path: Path, name: str) -> "AccountDefinition":
    """Read one account from the file. Raises ``CommandError`` if there is no such account."""
    return find_account(load_accounts(path, may_be_missing=False), path, name)


def find_account(accounts: "dict[str, AccountDefinition]", path: Path, name: str) -> "AccountDefinition":
    if name not in accounts:
        raise CommandError(
            f"{path} has no account {name}: `kvgossip account list` shows all accounts", ExitCode.NOT_FOUND
        )
    return accounts[name]


def change_file(path: Path, edit: Edit) -> "dict[str, AccountDefinition]":
    """Apply ``edit`` under the file lock, and return the new accounts. Raises ``CommandError``."""
    from errno import EBUSY, EPERM

    from kvgossip.security.auth.accounts_edit import NEW_FILE_HEADER
    from kvgossip.security.auth.accounts_file import AccountsError, parse_accounts, read_text
    from kvgossip.security.files import locked, write_atomically

    try:
        with locked(path):
            text = read_text(path) if path.exists() else NEW_FILE_HEADER
            changed = edit(text, parse_accounts(text, path))
            accounts = parse_accounts(changed, path)
            if changed != text:
                write_atomically(path, changed.encode())
            return accounts
    except AccountsError as error:
        raise CommandError(str(error)) from None
    except OSError as error:
        remedy = {
            EBUSY: "; the file is a mount point, so edit it at its source",
            EPERM: "; it belongs to another user, so run this as that user or as root",
        }.get(error.errno or 0, "")
        raise CommandError(f"{path} cannot be written: {error.strerror}{remedy}") from None


def replace_credentials(path: Path, name: str, *, old: Iterable[str], new: list[str]) -> None:
    """Replace the passwords or tokens whose hashes are in ``old`` with the lines in ``new``."""
    from kvgossip.security.auth.accounts_edit import with_lines

    revoked = set(old)

    def edit(text: str, accounts: "dict[str, AccountDefinition]") -> str:
        account = find_account(accounts, path, name)
        return with_lines(text, account, new, replaces=lambda line: line.split()[-1] in revoked)

    change_file(path, edit)


def describe_permissions(permissions: "Iterable[Permission]") -> str:
    from kvgossip.model.permissions import Action

    descriptions = [
        f"{permission} all keys"
        if permission.action in (Action.READ, Action.WRITE) and not permission.prefix
        else str(permission)
        for permission in permissions
    ]
    return (
        ", ".join(descriptions)
        or "do nothing yet: grant permissions with --read, --write, --observe or --operate"
    )


def describe_credentials(account: "AccountDefinition") -> str:
    counts = ((len(account.passwords), "password"), (len(account.tokens), "token"))
    descriptions = [word if count == 1 else f"{count} {word}s" for count, word in counts if count]
    return ", ".join(descriptions) or "nothing: locked"


def print_result(text: str, token: str | None = None) -> None:
    """Print ``text``. If there is a token, only the token goes to stdout, for scripts to capture."""
    from kvgossip.cli.terminal.output import escape

    if token is None:
        print(escape(text))
        return
    print(f"{escape(text)}; this is the token, which is shown only once:", file=sys.stderr, flush=True)
    print(token)
