"""Authenticates requests against a node's accounts, and reloads the accounts file when it changes.

Most requests hit the ``CredentialCache``, which takes a few microseconds. Other credentials are verified one
at a time.

The file is polled every second. A valid new version replaces the active accounts atomically, and an invalid
one leaves them unchanged.
"""

import asyncio
import logging
from collections.abc import Awaitable, Callable, Sequence
from pathlib import Path
from time import monotonic

from kvgossip.model.permissions import Permission, Permissions
from kvgossip.security.auth.accounts_file import (
    Account,
    AccountsError,
    AccountsUnreadableError,
    read_accounts,
)
from kvgossip.security.auth.active_accounts import ActiveAccounts
from kvgossip.security.auth.credentials import AuthenticationError, AuthFailure, Credentials, CredentialsError
from kvgossip.security.auth.ledger import Accounts
from kvgossip.security.auth.password_verifier import CredentialCache, PasswordVerifier, ReportEvent
from kvgossip.security.files import WatchedFiles

__all__ = ["AuthFailure", "AuthenticationError", "Authenticator", "ReportEvent"]

POLL_INTERVAL_S = 1.0
DEBOUNCE_S = 0.1
"""A changed file is read only after it has been stable for this long, in case it is incomplete."""

_log = logging.getLogger("kvgossip.security")


class Authenticator:
    """Authenticates a node's clients. Run ``reload_on_change`` as a background task."""

    def __init__(
        self,
        path: Path | None,
        report: ReportEvent,
        *,
        resolve: Callable[[Accounts], Accounts] = lambda file: file,
        clock: Callable[[], float] = monotonic,
        sleep: Callable[[float], Awaitable[None]] = asyncio.sleep,
    ) -> None:
        """``resolve`` maps the accounts of the file to those that the node accepts.

        Raises ``AccountsError`` if the file is missing or broken.
        """
        self.failure_counts: dict[AuthFailure, int] = dict.fromkeys(AuthFailure, 0)
        """The number of failed authentications since startup, by reason."""
        self._path = path
        self._report = report
        self._sleep = sleep
        self._resolve = resolve
        self._is_reload_due = False
        self._watched = WatchedFiles([] if path is None else [path])
        self.file: Accounts = {} if path is None else read_accounts(path)
        self.on_reload: Callable[[Sequence[str]], None] = lambda names: None
        """Called after each reload, with the names whose definitions in the file have changed."""
        self._cache = CredentialCache(ActiveAccounts(resolve(self.file)))
        self._verifier = PasswordVerifier(self._cache, report, clock=clock, sleep=sleep)
        self._reload_error: AccountsError | None = None
        self._hooks: list[Callable[[], None]] = []

    @property
    def accounts(self) -> ActiveAccounts:
        return self._cache.accounts

    @property
    def has_reload_failed(self) -> bool:
        """True while the current version of the file is invalid or unreadable."""
        return self._reload_error is not None

    def authenticate_cached(self, authorization: str, client_ip: str) -> Account | None:
        """Authenticate without hashing a password. If this returns None, call ``authenticate``.

        A cached password is accepted only if ``client_ip`` has used it before. Otherwise an immediate
        response would reveal a correct guess and bypass the throttle. Tokens cannot be guessed.
        """
        account = self._cache.find_by_header(authorization, client_ip)
        if account is not None:
            return account
        try:
            credentials = Credentials.parse(authorization)
        except CredentialsError:
            return None
        account = self._cache.accounts.find_by_token(credentials.secret, credentials.name)
        if account is not None:
            self._cache.add_header(authorization, client_ip, account)
        return account

    async def authenticate(self, authorization: str | None, client_ip: str) -> Account:
        """Return the account for an ``Authorization`` header, verifying the password if necessary.

        Raises ``AuthenticationError``.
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
        """Return True if an authenticated account still has its credential and ``permission``."""
        permissions = self._cache.accounts.permissions_of(account.name, account.credential_hash)
        return permissions is not None and permissions.allows(permission)

    def permissions_of(self, account: Account) -> Permissions | None:
        """Return the current permissions of an authenticated account, or None without its credential."""
        return self._cache.accounts.permissions_of(account.name, account.credential_hash)

    def is_valid(self, account: Account) -> bool:
        """Return True if an authenticated account still has its credential."""
        return self._cache.accounts.permissions_of(account.name, account.credential_hash) is not None

    def on_change(self, hook: Callable[[], None]) -> None:
        """Call ``hook`` whenever the accounts change."""
        self._hooks.append(hook)

    def refresh(self) -> dict[str, str | int]:
        """Enforce what ``resolve`` returns now. Return the differences as log fields."""
        resolved = ActiveAccounts(self._resolve(self.file))
        fields = self._cache.accounts.changes_to(resolved).fields()
        if fields:
            self._cache.replace_accounts(resolved)
            self._verifier.clear_failures()
            for hook in self._hooks:
                try:
                    hook()
                except Exception:
                    _log.exception("a callback failed after the accounts changed")
        return fields

    async def reload_on_change(self) -> None:
        """Runs until canceled. If it raises, the next call repeats the interrupted reload."""
        is_debouncing = False
        while True:
            await self._sleep(DEBOUNCE_S if is_debouncing else POLL_INTERVAL_S)
            is_debouncing = self._watched.have_changed()
            if is_debouncing:
                self._is_reload_due = True
            elif self._is_reload_due:
                await self._reload()
                self._is_reload_due = isinstance(self._reload_error, AccountsUnreadableError)

    async def _reload(self) -> None:
        assert self._path is not None
        try:
            loaded = await asyncio.to_thread(read_accounts, self._path, self.file)
        except AccountsError as error:
            if str(error) != str(self._reload_error):
                self._report("accounts-refused", {"reason": f"{error}; the previous accounts stay in effect"})
            self._reload_error = error
            return
        edits, self.file = ActiveAccounts(self.file).changes_to(ActiveAccounts(loaded)), loaded
        fields = self.refresh()
        if self._reload_error is not None:
            fields["reason"] = "the file is valid again"
            self._reload_error = None
        if fields:
            self._report("accounts-changed", fields)
        self.on_reload([*edits.added, *edits.removed, *edits.changed])
