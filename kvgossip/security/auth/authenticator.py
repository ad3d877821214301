"""Who a request comes from, by the accounts in force.

Most requests come from clients that are known (``known.py``): that takes a few microseconds. What others show
is examined one after another (``guesses.py``).

The file is looked at every second. If it has changed and can be used, its accounts come into force as a
whole. Otherwise the last good ones stay.
"""

import asyncio
import logging
from collections.abc import Awaitable, Callable
from pathlib import Path
from time import monotonic

from kvgossip.model.permissions import Permission
from kvgossip.security.auth.account import Account
from kvgossip.security.auth.accounts_file import AccountsError, AccountsUnreadableError, read_accounts
from kvgossip.security.auth.active_accounts import ActiveAccounts
from kvgossip.security.auth.credential_cache import CredentialCache
from kvgossip.security.auth.credentials import Credentials, CredentialsError
from kvgossip.security.auth.errors import AuthenticationError, AuthFailure
from kvgossip.security.auth.password_verifier import PasswordVerifier, ReportEvent
from kvgossip.security.files import WatchedFiles

__all__ = ["AuthFailure", "AuthenticationError", "Authenticator", "ReportEvent"]

POLL_INTERVAL_S = 1.0
"""How often the file is looked at."""
DEBOUNCE_S = 0.1
"""A file that has just changed is read once it has stayed the same for this long: it may not be whole yet."""

_log = logging.getLogger("kvgossip.security")


class Authenticator:
    """The accounts of a node. ``keep_current`` runs as long as the node."""

    def __init__(
        self,
        path: Path,
        report: ReportEvent,
        *,
        clock: Callable[[], float] = monotonic,
        sleep: Callable[[float], Awaitable[None]] = asyncio.sleep,
    ) -> None:
        """Raises ``AccountsError`` if the file is missing or broken."""
        self.failure_counts: dict[AuthFailure, int] = dict.fromkeys(AuthFailure, 0)
        """How many requests were refused since the start, by the reason."""
        self._path = path
        self._report = report
        self._sleep = sleep
        self._watched = WatchedFiles([path])
        self._cache = CredentialCache(ActiveAccounts(read_accounts(path)))
        self._verifier = PasswordVerifier(self._cache, report, clock=clock, sleep=sleep)
        self._reload_error: AccountsError | None = None
        """Why the file was not taken over the last time."""
        self._hooks: list[Callable[[], None]] = []

    @property
    def account_count(self) -> int:
        """How many accounts are in force."""
        return len(self._cache.accounts.definitions)

    @property
    def has_reload_failed(self) -> bool:
        """True while the file as it is now cannot be used."""
        return self._reload_error is not None

    def authenticate_cached(self, authorization: str, client_ip: str) -> Account | None:
        """The account of a header that was proven before. None if that takes longer, or it is not valid.

        ``client`` is the address that it came from. While guesses from there must wait, a password counts
        only if it was right there before. Otherwise the answer would tell at once which guess is right.
        """
        account = self._cache.find_by_header(authorization, client_ip)
        if account is not None:
            return account
        try:
            credentials = Credentials.parse(authorization)
        except CredentialsError:
            return None
        if self._verifier.is_throttled(client_ip):
            account = self._cache.accounts.find_by_token(
                credentials.secret, credentials.name
            )  # nobody can guess a token
        else:
            account = self._cache.find(credentials)
        if account is not None:
            self._cache.add_header(authorization, client_ip, account)
        return account

    async def authenticate(self, authorization: str | None, client_ip: str) -> Account:
        """The account of any header. ``client`` is the address that it came from.

        Raises ``UnknownClientError``.
        """
        try:
            if authorization is None:
                raise AuthenticationError(
                    "This node requires authentication: send a name and a password, or a token",
                    failure=AuthFailure.MISSING,
                )
            account = self.authenticate_cached(authorization, client_ip)
            if account is None:
                account = await self._verifier.verify(Credentials.parse(authorization), client_ip)
                self._cache.add_header(authorization, client_ip, account)
            return account
        except CredentialsError as error:
            self.failure_counts[AuthFailure.MALFORMED] += 1
            raise AuthenticationError(str(error), failure=AuthFailure.MALFORMED) from None
        except AuthenticationError as error:
            self.failure_counts[error.failure] += 1
            raise

    def is_allowed(self, account: Account, permission: Permission) -> bool:
        """True if ``account``, found earlier, still exists, proves itself as before, and has the right."""
        permissions = self._cache.accounts.permissions_of(account.name, account.credential_hash)
        return permissions is not None and permissions.allows(permission)

    def on_change(self, hook: Callable[[], None]) -> None:
        """Call ``hook`` whenever other accounts have come into force."""
        self._hooks.append(hook)

    async def reload_on_change(self) -> None:
        """Take over a file that has changed. Never returns."""
        is_debouncing = False
        while True:
            await self._sleep(DEBOUNCE_S if is_debouncing else POLL_INTERVAL_S)
            if self._watched.have_changed():
                is_debouncing = True
            elif is_debouncing or isinstance(self._reload_error, AccountsUnreadableError):
                is_debouncing = False
                try:
                    await self._reload()
                except Exception:  # a bug must not end the watch: then nobody could take a right away
                    _log.exception("the accounts could not be reloaded")

    async def _reload(self) -> None:
        """Put the accounts of the file in force, if it can be used."""
        try:
            previous = self._cache.accounts.definitions
            loaded = await asyncio.to_thread(lambda: ActiveAccounts(read_accounts(self._path, previous)))
        except AccountsError as error:
            if str(error) != str(self._reload_error):
                self._report("accounts-refused", {"reason": f"{error}; the previous accounts stay in force"})
            self._reload_error = error
            return
        fields = self._cache.accounts.changes_to(loaded).fields()
        if self._reload_error is not None:
            fields["reason"] = "the file is valid again"
            self._reload_error = None
        if not fields:
            return
        self._cache.replace_accounts(loaded)
        self._verifier.clear_failures()
        self._report("accounts-changed", fields)
        for hook in self._hooks:
            try:
                hook()
            except Exception:
                _log.exception("a callback failed after the accounts changed")
