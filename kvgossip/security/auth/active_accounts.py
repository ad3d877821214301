"""The accounts in force: one reading of their file, made for questions.

Nothing here changes. When the file does, another reading takes its place as a whole.
"""

from collections.abc import Mapping
from typing import NamedTuple

from kvgossip.model.permissions import Permissions
from kvgossip.security.auth.account import Account
from kvgossip.security.auth.accounts_file import Listed
from kvgossip.security.auth.password_hash import token_hash

NAMES_LOGGED_MAX = 20


class Changes(NamedTuple):
    """The names of the accounts that differ between two readings, each sorted."""

    added: list[str]
    removed: list[str]
    changed: list[str]

    def fields(self) -> dict[str, str | int]:
        """For a log event: a field for each kind of change. A long one says how many names it leaves out."""
        fields: dict[str, str | int] = {}
        for kind, names in self._asdict().items():
            if names:
                left_out = len(names) - NAMES_LOGGED_MAX
                more = f" and {left_out} more" if left_out > 0 else ""
                fields[kind] = ", ".join(names[:NAMES_LOGGED_MAX]) + more
        return fields


class ActiveAccounts:
    """Finds accounts. No question takes longer the more accounts there are."""

    def __init__(self, listed: Mapping[str, Listed]) -> None:
        self.listed = listed
        self._by_token = {
            token: Account(account.name, token, account.rights)
            for account in listed.values()
            for token in account.tokens
        }
        self._with_password = tuple(account.passwords for account in listed.values() if account.passwords)

    def of_token(self, token: str, name: str | None) -> Account | None:
        """The account with this token; None if there is none, or it has another name than ``name``."""
        found = self._by_token.get(token_hash(token))
        return found if found is not None and name in (None, found.name) else None

    def rights_of(self, name: str, proof: str) -> Permissions | None:
        """What an account may do; None if it does not exist, or no longer proves itself like this."""
        listed = self.listed.get(name)
        return listed.rights if listed is not None and proof in listed.proofs else None

    def passwords_to_try(self, name: str, lot: int) -> tuple[tuple[str, ...], bool]:
        """The hashes to compare with a password, and whether they are those of account ``name``.

        If it has none, they are those of another one, which ``lot`` chooses. It must always be the same for a
        name. So a guess takes as long for a name that does not exist.
        """
        listed = self.listed.get(name)
        if listed is not None and listed.passwords:
            return listed.passwords, True
        if not self._with_password:
            return (), False  # then no guess takes any time
        return self._with_password[lot % len(self._with_password)], False

    def changes_to(self, other: "ActiveAccounts") -> Changes:
        """What has to be done to get ``other``."""
        before, after = self.listed, other.listed
        return Changes(
            added=sorted(after.keys() - before.keys()),
            removed=sorted(before.keys() - after.keys()),
            changed=sorted(
                name for name in before.keys() & after.keys() if _terms(before[name]) != _terms(after[name])
            ),
        )


def _terms(listed: Listed) -> tuple[frozenset[str], tuple[object, ...]]:
    """What counts of an account, wherever it stands in the file."""
    return frozenset(listed.proofs), tuple(listed.rights)
