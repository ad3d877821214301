"""Caches successful authentications, so that most requests skip the slow password hash.

Tokens are looked up by their hash in the active accounts. A verified name and password stay cached until the
password is removed from the file, so that table has at most one entry per password. Valid ``Authorization``
headers are cached too, which saves parsing them. That cache is per client address: an authenticated client
keeps working while its address is throttled, but other addresses cannot use its entry.

Cache keys are keyed hashes, so neither the keys nor the lookup time reveal a credential.
"""

from hashlib import blake2b
from os import urandom

from kvgossip.security.auth.account import Account
from kvgossip.security.auth.active_accounts import ActiveAccounts
from kvgossip.security.auth.credentials import Credentials

HEADERS_MAX = 10_000


class CredentialCache:
    """The active accounts, and the credentials and headers that have been verified against them."""

    def __init__(self, accounts: ActiveAccounts) -> None:
        self.accounts = accounts
        self._key = urandom(32)
        self._headers: dict[bytes, Account] = {}
        self._verified: dict[bytes, Account] = {}

    def keyed_hash(self, *parts: str | None) -> bytes:
        return blake2b(repr(parts).encode(), key=self._key, digest_size=32).digest()

    def find_by_header(self, authorization: str, client_ip: str) -> Account | None:
        """Return the account if ``client_ip`` has authenticated with this header before."""
        return self._headers.get(self.keyed_hash(authorization, client_ip))

    def add_header(self, authorization: str, client_ip: str, account: Account) -> None:
        if len(self._headers) >= HEADERS_MAX:
            self._headers.clear()  # cheap to rebuild from the cached credentials
        self._headers[self.keyed_hash(authorization, client_ip)] = account

    def find(self, credentials: Credentials) -> Account | None:
        """Return the account for a token or for a previously verified password."""
        return self.accounts.find_by_token(credentials.secret, credentials.name) or self._verified.get(
            self.keyed_hash(*credentials)
        )

    def add_verified(self, credentials: Credentials, name: str, credential_hash: str) -> Account | None:
        """Cache a verified password and return its account, or None if a reload has removed it."""
        permissions = self.accounts.permissions_of(name, credential_hash)
        if permissions is None:
            return None
        account = self._verified[self.keyed_hash(*credentials)] = Account(name, credential_hash, permissions)
        return account

    def replace_accounts(self, accounts: ActiveAccounts) -> None:
        """Switch to reloaded accounts, keeping the cache entries whose credentials are unchanged."""
        self.accounts = accounts
        self._headers, self._verified = (
            _still_valid(self._headers, accounts),
            _still_valid(self._verified, accounts),
        )


def _still_valid(cached: dict[bytes, Account], accounts: ActiveAccounts) -> dict[bytes, Account]:
    """Return the entries whose credentials still exist, with their current permissions."""
    return {
        digest: Account(account.name, account.credential_hash, permissions)
        for digest, account in cached.items()
        if (permissions := accounts.permissions_of(account.name, account.credential_hash)) is not None
    }
