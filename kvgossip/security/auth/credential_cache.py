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


class KnownClients:
    def __init__(self, in_force: ActiveAccounts) -> None:
        self.in_force = in_force
        self._key = urandom(32)
        self._headers: dict[bytes, Account] = {}
        self._proven: dict[bytes, Account] = {}

    def hash_of(self, *parts: str | None) -> bytes:
        """The keyed hash of some texts."""
        return blake2b(repr(parts).encode(), key=self._key, digest_size=32).digest()

    def of_header(self, authorization: str, client: str) -> Account | None:
        """The account of a header, if it was valid when ``client`` sent it before."""
        return self._headers.get(self.hash_of(authorization, client))

    def remember_header(self, authorization: str, client: str, account: Account) -> None:
        if len(self._headers) >= HEADERS_MAX:
            self._headers.clear()  # they are found again by their contents
        self._headers[self.hash_of(authorization, client)] = account

    def find(self, shown: Credentials) -> Account | None:
        """The account of a token, or of a password that was checked before."""
        return self.in_force.of_token(shown.secret, shown.name) or self._proven.get(self.hash_of(*shown))

    def remember(self, shown: Credentials, name: str, proof: str) -> Account | None:
        """The account whose password fits a hash. None if the file has taken that hash away meanwhile."""
        rights = self.in_force.rights_of(name, proof)
        if rights is None:
            return None
        account = self._proven[self.hash_of(*shown)] = Account(name, proof, rights)
        return account

    def take_over(self, read: ActiveAccounts) -> None:
        """Put other accounts in force. Those whose password is the same need not prove it again."""
        self.in_force = read
        self._headers, self._proven = _still_valid(self._headers, read), _still_valid(self._proven, read)


def _still_valid(known: dict[bytes, Account], read: ActiveAccounts) -> dict[bytes, Account]:
    """Those accounts that prove themselves as before, with their present rights."""
    return {
        shown: Account(account.name, account.proof, rights)
        for shown, account in known.items()
        if (rights := read.rights_of(account.name, account.proof)) is not None
    }
