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
from kvgossip.security.auth.accounts_file import AccountsError, UnreadableError, read_accounts
from kvgossip.security.auth.active_accounts import ActiveAccounts
from kvgossip.security.auth.credential_cache import KnownClients
from kvgossip.security.auth.credentials import Credentials, CredentialsError
from kvgossip.security.auth.errors import Refusal, UnknownClientError
from kvgossip.security.auth.password_verifier import PasswordVerifier, ReportEvent
from kvgossip.security.files import WatchedFiles

__all__ = ["Authenticator", "Refusal", "ReportEvent", "UnknownClientError"]

LOOK_S = 1.0
"""How often the file is looked at."""
SETTLE_S = 0.1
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
        pause: Callable[[float], Awaitable[None]] = asyncio.sleep,
    ) -> None:
        """Raises ``AccountsError`` if the file is missing or broken."""
        self.refused: dict[Refusal, int] = dict.fromkeys(Refusal, 0)
        """How many requests were refused since the start, by the reason."""
        self._path = path
        self._report = report
        self._pause = pause
        self._watched = WatchedFiles([path])
        self._known = KnownClients(ActiveAccounts(read_accounts(path)))
        self._guesses = PasswordVerifier(self._known, report, clock=clock, pause=pause)
        self._trouble: AccountsError | None = None
        """Why the file was not taken over the last time."""
        self._hooks: list[Callable[[], None]] = []

    @property
    def account_count(self) -> int:
        """How many accounts are in force."""
        return len(self._known.in_force.listed)

    @property
    def has_refused(self) -> bool:
        """True while the file as it is now cannot be used."""
        return self._trouble is not None

    def recognise(self, authorization: str, client: str) -> Account | None:
        """The account of a header that was proven before. None if that takes longer, or it is not valid.

        ``client`` is the address that it came from. While guesses from there must wait, a password counts
        only if it was right there before. Otherwise the answer would tell at once which guess is right.
        """
        found = self._known.of_header(authorization, client)
        if found is not None:
            return found
        try:
            shown = Credentials.parse(authorization)
        except CredentialsError:
            return None
        if self._guesses.must_wait(client):
            found = self._known.in_force.of_token(shown.secret, shown.name)  # nobody can guess a token
        else:
            found = self._known.find(shown)
        if found is not None:
            self._known.remember_header(authorization, client, found)
        return found

    async def identify(self, authorization: str | None, client: str) -> Account:
        """The account of any header. ``client`` is the address that it came from.

        Raises ``UnknownClientError``.
        """
        try:
            if authorization is None:
                raise UnknownClientError(
                    "This node requires authentication: send a name and a password, or a token",
                    why=Refusal.MISSING,
                )
            found = self.recognise(authorization, client)
            if found is None:
                found = await self._guesses.examine(Credentials.parse(authorization), client)
                self._known.remember_header(authorization, client, found)
            return found
        except CredentialsError as error:
            self.refused[Refusal.MALFORMED] += 1
            raise UnknownClientError(str(error), why=Refusal.MALFORMED) from None
        except UnknownClientError as error:
            self.refused[error.why] += 1
            raise

    def may(self, account: Account, needed: Permission) -> bool:
        """True if ``account``, found earlier, still exists, proves itself as before, and has the right."""
        rights = self._known.in_force.rights_of(account.name, account.proof)
        return rights is not None and rights.allows(needed)

    def on_change(self, hook: Callable[[], None]) -> None:
        """Call ``hook`` whenever other accounts have come into force."""
        self._hooks.append(hook)

    async def keep_current(self) -> None:
        """Take over a file that has changed. Never returns."""
        is_settling = False
        while True:
            await self._pause(SETTLE_S if is_settling else LOOK_S)
            if self._watched.have_changed():
                is_settling = True
            elif is_settling or isinstance(self._trouble, UnreadableError):
                is_settling = False
                try:
                    await self._take_over()
                except Exception:  # a bug must not end the watch: then nobody could take a right away
                    _log.exception("the accounts could not be reloaded")

    async def _take_over(self) -> None:
        """Put the accounts of the file in force, if it can be used."""
        try:
            before = self._known.in_force.listed
            read = await asyncio.to_thread(lambda: ActiveAccounts(read_accounts(self._path, before)))
        except AccountsError as error:
            if str(error) != str(self._trouble):
                self._report("accounts-refused", {"reason": f"{error}; the previous accounts stay in force"})
            self._trouble = error
            return
        fields = self._known.in_force.changes_to(read).fields()
        if self._trouble is not None:
            fields["reason"] = "the file is valid again"
            self._trouble = None
        if not fields:
            return
        self._known.take_over(read)
        self._guesses.forget_wrong()
        self._report("accounts-changed", fields)
        for hook in self._hooks:
            try:
                hook()
            except Exception:
                _log.exception("a callback failed after the accounts changed")
