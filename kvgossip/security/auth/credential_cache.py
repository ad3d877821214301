"""The clients that a node knows: the accounts in force, and what has proven to be one of them.

A token is found by its hash. A password that was checked is found by a keyed hash of it and its name, until
the file takes it away; that table has at most a row for each password in the file. Headers that were valid
are found by a keyed hash too, without being parsed again. What counts there is also who sent them: a client
that is known stays so while its neighbours guess, and nobody else has anything of that.

Keyed hashes tell nothing to those who see them or measure how long it takes to find one.
"""

from hashlib import blake2b
from os import urandom

from kvgossip.security.auth.account import Account
from kvgossip.security.auth.active_accounts import ActiveAccounts
from kvgossip.security.auth.credentials import Credentials

HEADERS_MAX = 10_000


class CredentialCache:
    def __init__(self, accounts: ActiveAccounts) -> None:
        self.accounts = accounts
        self._key = urandom(32)
        self._headers: dict[bytes, Account] = {}
        self._verified: dict[bytes, Account] = {}

    def keyed_hash(self, *parts: str | None) -> bytes:
        """The keyed hash of some texts."""
        return blake2b(repr(parts).encode(), key=self._key, digest_size=32).digest()

    def find_by_header(self, authorization: str, client_ip: str) -> Account | None:
        """The account of a header, if it was valid when ``client`` sent it before."""
        return self._headers.get(self.keyed_hash(authorization, client_ip))

    def add_header(self, authorization: str, client_ip: str, account: Account) -> None:
        if len(self._headers) >= HEADERS_MAX:
            self._headers.clear()  # they are found again by their contents
        self._headers[self.keyed_hash(authorization, client_ip)] = account

    def find(self, credentials: Credentials) -> Account | None:
        """The account of a token, or of a password that was checked before."""
        return self.accounts.find_by_token(credentials.secret, credentials.name) or self._verified.get(
            self.keyed_hash(*credentials)
        )

    def add_verified(self, credentials: Credentials, name: str, credential_hash: str) -> Account | None:
        """The account whose password fits a hash. None if the file has taken that hash away meanwhile."""
        permissions = self.accounts.permissions_of(name, credential_hash)
        if permissions is None:
            return None
        account = self._verified[self.keyed_hash(*credentials)] = Account(name, credential_hash, permissions)
        return account

    def replace_accounts(self, accounts: ActiveAccounts) -> None:
        """Put other accounts in force. Those whose password is the same need not prove it again."""
        self.accounts = accounts
        self._headers, self._verified = (
            _still_valid(self._headers, accounts),
            _still_valid(self._verified, accounts),
        )


def _still_valid(cached: dict[bytes, Account], accounts: ActiveAccounts) -> dict[bytes, Account]:
    """Those accounts that prove themselves as before, with their present rights."""
    return {
        digest: Account(account.name, account.credential_hash, permissions)
        for digest, account in cached.items()
        if (permissions := accounts.permissions_of(account.name, account.credential_hash)) is not None
    }
