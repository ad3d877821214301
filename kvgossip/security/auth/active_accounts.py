"""The accounts in force: one reading of their file, made for questions.

Nothing here changes. When the file does, another reading takes its place as a whole.
"""

from collections.abc import Mapping
from typing import NamedTuple

from kvgossip.model.permissions import Permissions
from kvgossip.security.auth.account import Account
from kvgossip.security.auth.accounts_file import AccountDefinition
from kvgossip.security.auth.password_hash import token_hash

NAMES_LOGGED_MAX = 20


class AccountChanges(NamedTuple):
    """The names of the accounts that differ between two readings, each sorted."""

    added: list[str]
    removed: list[str]
    changed: list[str]

    def fields(self) -> dict[str, str | int]:
        """For a log event: a field for each kind of change. A long one says how many names it leaves out."""
        fields: dict[str, str | int] = {}
        for kind, names in self._asdict().items():
            if names:
                omitted = len(names) - NAMES_LOGGED_MAX
                more = f" and {omitted} more" if omitted > 0 else ""
                fields[kind] = ", ".join(names[:NAMES_LOGGED_MAX]) + more
        return fields


class ActiveAccounts:
    """Finds accounts. No question takes longer the more accounts there are."""

    def __init__(self, definitions: Mapping[str, AccountDefinition]) -> None:
        self.definitions = definitions
        self._by_token = {
            token: Account(account.name, token, account.permissions)
            for account in definitions.values()
            for token in account.tokens
        }
        self._decoy_hashes = tuple(account.passwords for account in definitions.values() if account.passwords)

    def find_by_token(self, token: str, name: str | None) -> Account | None:
        """The account with this token; None if there is none, or it has another name than ``name``."""
        account = self._by_token.get(token_hash(token))
        return account if account is not None and name in (None, account.name) else None

    def permissions_of(self, name: str, credential_hash: str) -> Permissions | None:
        """What an account may do; None if it does not exist, or no longer proves itself like this."""
        definition = self.definitions.get(name)
        return (
            definition.permissions
            if definition is not None and credential_hash in definition.credential_hashes
            else None
        )

    def passwords_to_try(self, name: str, decoy_seed: int) -> tuple[tuple[str, ...], bool]:
        """The hashes to compare with a password, and whether they are those of account ``name``.

        If it has none, they are those of another one, which ``lot`` chooses. It must always be the same for a
        name. So a guess takes as long for a name that does not exist.
        """
        definition = self.definitions.get(name)
        if definition is not None and definition.passwords:
            return definition.passwords, True
        if not self._decoy_hashes:
            return (), False  # then no guess takes any time
        return self._decoy_hashes[decoy_seed % len(self._decoy_hashes)], False

    def changes_to(self, other: "ActiveAccounts") -> AccountChanges:
        """What has to be done to get ``other``."""
        before, after = self.definitions, other.definitions
        return AccountChanges(
            added=sorted(after.keys() - before.keys()),
            removed=sorted(before.keys() - after.keys()),
            changed=sorted(
                name
                for name in before.keys() & after.keys()
                if _comparison_key(before[name]) != _comparison_key(after[name])
            ),
        )


def _comparison_key(definition: AccountDefinition) -> tuple[frozenset[str], tuple[object, ...]]:
    """What counts of an account, wherever it stands in the file."""
    return frozenset(definition.credential_hashes), tuple(definition.permissions)
