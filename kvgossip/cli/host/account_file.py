"""The file of accounts, as ``kvgossip account`` reads, changes and tells it."""

import sys
from collections.abc import Callable, Iterable
from pathlib import Path
from typing import TYPE_CHECKING

from kvgossip.cli.terminal.exit_code import CommandError, ExitCode

if TYPE_CHECKING:
    from kvgossip.model.permissions import Permission
    from kvgossip.security.auth.accounts_file import Listed

Edit = Callable[[str, "dict[str, Listed]"], str]
"""Makes another text of that of the file, which has these accounts. May raise ``CommandError``."""


def read_accounts_of(path: Path, *, may_be_missing: bool = True) -> "dict[str, Listed]":
    """The accounts by their names. Raises ``CommandError``."""
    from kvgossip.security.auth.accounts_file import AccountsError, parse_accounts, read_text

    if may_be_missing and not path.exists():
        return {}
    try:
        return parse_accounts(read_text(path), path)
    except AccountsError as error:
        raise CommandError(str(error)) from None


def known_account(path: Path, name: str) -> "Listed":
    """Raises ``CommandError`` if there is no such account."""
    return find_account(read_accounts_of(path, may_be_missing=False), path, name)


def find_account(accounts: "dict[str, Listed]", path: Path, name: str) -> "Listed":
    if name not in accounts:
        raise CommandError(
            f"{path} has no account {name}: `kvgossip account list` shows all accounts", ExitCode.NOT_FOUND
        )
    return accounts[name]


def change_file(path: Path, edit: Edit) -> "dict[str, Listed]":
    """Write the file as ``edit`` wants it. Returns the accounts that it has then. Raises ``CommandError``."""
    from errno import EBUSY, EPERM

    from kvgossip.security.auth.accounts_edit import NEW_FILE
    from kvgossip.security.auth.accounts_file import AccountsError, parse_accounts, read_text
    from kvgossip.security.files import locked, write_whole

    try:
        with locked(path):
            text = read_text(path) if path.exists() else NEW_FILE
            changed = edit(text, parse_accounts(text, path))
            accounts = parse_accounts(changed, path)
            if changed != text:
                write_whole(path, changed.encode())
            return accounts
    except AccountsError as error:
        raise CommandError(str(error)) from None
    except OSError as error:
        remedy = {
            EBUSY: "; the file is a mount point, so edit it at its source",
            EPERM: "; it belongs to another user, so run this as that user or as root",
        }.get(error.errno or 0, "")
        raise CommandError(f"{path} cannot be written: {error.strerror}{remedy}") from None


def replace_proofs(path: Path, name: str, *, old: Iterable[str], new: list[str]) -> None:
    """Write the lines of new passwords or tokens in place of old ones, which are named by their hashes."""
    from kvgossip.security.auth.accounts_edit import with_lines

    gone = set(old)

    def edit(text: str, accounts: "dict[str, Listed]") -> str:
        account = find_account(accounts, path, name)
        return with_lines(text, account, new, in_place_of=lambda line: line.split()[-1] in gone)

    change_file(path, edit)


def rights_told(rights: "Iterable[Permission]") -> str:
    from kvgossip.model.permissions import Act

    told = [
        f"{right} all keys" if right.act in (Act.READ, Act.WRITE) and not right.prefix else str(right)
        for right in rights
    ]
    return ", ".join(told) or "do nothing yet: grant permissions with --read, --write, --observe or --operate"


def proofs_told(account: "Listed") -> str:
    counts = ((len(account.passwords), "password"), (len(account.tokens), "token"))
    told = [word if count == 1 else f"{count} {word}s" for count, word in counts if count]
    return ", ".join(told) or "nothing: locked"


def say(text: str, token: str | None = None) -> None:
    """Print what was done, and a token alone on stdout, so that a script can take it."""
    from kvgossip.cli.terminal.output import escape

    if token is None:
        print(escape(text))
        return
    print(f"{escape(text)}; this is the token, which is shown only once:", file=sys.stderr, flush=True)
    print(token)
