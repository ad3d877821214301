"""An immutable, indexed snapshot of the accounts that a node accepts. A change replaces it atomically."""

import json
from collections.abc import Mapping
from functools import cached_property
from hashlib import blake2b
from typing import NamedTuple

from kvgossip.model.permissions import Action, Permissions
from kvgossip.security.auth.accounts_file import Account, AccountDefinition
from kvgossip.security.auth.password_hash import token_hash

NAMES_LOGGED_MAX = 20


class AccountChanges(NamedTuple):
    """The sorted names of the accounts that differ between two snapshots."""

    added: list[str]
    removed: list[str]
    changed: list[str]

    def fields(self) -> dict[str, str | int]:
        """Return one log field per kind of change, abbreviating long lists of names."""
        fields: dict[str, str | int] = {}
        for kind, names in self._asdict().items():
            if names:
                omitted = len(names) - NAMES_LOGGED_MAX
                more = f" and {omitted} more" if omitted > 0 else ""
                fields[kind] = ", ".join(names[:NAMES_LOGGED_MAX]) + more
        return fields


class ActiveAccounts:
    """Looks up accounts by name or token, in time independent of their number."""

    def __init__(self, definitions: Mapping[str, AccountDefinition]) -> None:
        self.definitions = definitions
        self._by_token = {
            token: Account(account.name, token, account.permissions)
            for account in definitions.values()
            for token in account.tokens
        }
        self._decoy_hashes = tuple(account.passwords for account in definitions.values() if account.passwords)

    @cached_property
    def digest(self) -> int:
        """A 64-bit hash that ignores the order of accounts and lines."""
        content = [(name, *_digest_key(self.definitions[name])) for name in sorted(self.definitions)]
        return int.from_bytes(blake2b(json.dumps(content).encode(), digest_size=8).digest(), "big")

    def find_by_token(self, token: str, name: str | None) -> Account | None:
        """Return the account with this token, or None. If ``name`` is given, it must match."""
        account = self._by_token.get(token_hash(token))
        return account if account is not None and name in (None, account.name) else None

    def permissions_of(self, name: str, credential_hash: str) -> Permissions | None:
        """Return an account's permissions, or None if the account or the credential was removed."""
        definition = self.definitions.get(name)
        return (
            definition.permissions
            if definition is not None and credential_hash in definition.credential_hashes
            else None
        )

    def passwords_to_try(self, name: str, decoy_seed: int) -> tuple[tuple[str, ...], bool]:
        """Return the hashes to check a password against, and whether they belong to ``name``.

        If ``name`` has no passwords, another account's hashes serve as decoys, so that timing does not reveal
        which names exist. ``decoy_seed`` selects them, and must be stable for each name.
        """
        definition = self.definitions.get(name)
        if definition is not None and definition.passwords:
            return definition.passwords, True
        if not self._decoy_hashes:
            return (), False  # no account has a password, so all attempts are equally fast
        return self._decoy_hashes[decoy_seed % len(self._decoy_hashes)], False

    def changes_to(self, other: ActiveAccounts) -> AccountChanges:
        before, after = self.definitions, other.definitions
        return AccountChanges(
            added=sorted(after.keys() - before.keys()),
            removed=sorted(before.keys() - after.keys()),
            changed=sorted(
                name
                for name in before.keys() & after.keys()
                if before[name] is not after[name]
                and _comparison_key(before[name]) != _comparison_key(after[name])
            ),
        )


def _comparison_key(definition: AccountDefinition) -> tuple[list[str], list[str]]:
    """Return an account's credentials and permissions, ignoring its position in the file."""
    return sorted(definition.credential_hashes), [str(permission) for permission in definition.permissions]


def _digest_key(definition: AccountDefinition) -> tuple[list[str], list[str]]:
    """Omit ``backup`` from a replicated account, as release 0.17.0 does, which ignores that line.

    Otherwise, the nodes of both releases would warn that their accounts differ. Delete this function once
    that release is refused.
    """
    hashes, permissions = _comparison_key(definition)
    is_from_file = definition.last_line > 0
    return hashes, [line for line in permissions if is_from_file or line != Action.BACKUP]
