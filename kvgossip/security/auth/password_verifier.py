"""What a client shows that is not known yet: the right password for the first time, or a guess.

**One after another.** A password is checked by a slow hash in a thread of its own. When the turn of one
comes, the brake knows of all that came before, also of those that were sent at the same time. After several
wrong ones from a place the next must wait, and then it is refused with the time at which to try again.

**The same again is no new guess.** A program with an old password neither keeps the thread busy nor locks out
its neighbours.

**The same for whatever is wrong.** An unknown name costs as much time as a known one, and both get the same
answer.
"""

import asyncio
from collections import Counter, OrderedDict
from collections.abc import Awaitable, Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager
from math import ceil

from kvgossip.security.auth.account import Account
from kvgossip.security.auth.credential_cache import CredentialCache
from kvgossip.security.auth.credentials import Credentials
from kvgossip.security.auth.errors import AuthenticationError, AuthFailure
from kvgossip.security.auth.login_throttle import LoginThrottle, source_of
from kvgossip.security.auth.password_hash import PasswordHash

THROTTLE_WAIT_S_MAX = 2.0
"""A guess that must wait longer than this is refused instead."""
QUEUED_MAX = 64
"""As many different guesses may wait for their turn: about 15 seconds of work."""
BUSY_RETRY_AFTER_S = 5
"""When those are told to try again that find no place among them."""
CACHED_FAILURES_MAX = 4_096
"""As many wrong guesses are remembered."""

ReportEvent = Callable[[str, dict[str, str | int]], None]
"""Takes the name of a log event and its fields."""


class PasswordVerifier:
    """Looks at one guess at a time."""

    def __init__(
        self,
        cache: CredentialCache,
        report: ReportEvent,
        *,
        clock: Callable[[], float],
        sleep: Callable[[float], Awaitable[None]],
    ) -> None:
        self._cache = cache
        self._report = report
        self._clock = clock
        self._sleep = sleep
        self._throttle = LoginThrottle()
        self._failed_attempts: OrderedDict[bytes, None] = OrderedDict()
        """The latest wrong ones, by the hash of the place and of what was shown."""
        self._waiting: Counter[bytes] = Counter()
        """How many requests wait for their turn with each name and secret, by their hash."""
        self._queued_failures: set[bytes] = set()
        """Those of them that were found to be wrong, from whichever place."""
        self._delayed: dict[str, bytes] = {}
        """The guess that the brake lets wait, of each place that has one."""
        self._lock = asyncio.Lock()
        self._executor = ThreadPoolExecutor(1, thread_name_prefix="password")

    async def verify(self, credentials: Credentials, client_ip: str) -> Account:
        """The account that ``shown`` proves. Raises ``UnknownClientError``."""
        source = source_of(client_ip)
        attempt = self._cache.keyed_hash(*credentials, source)
        while True:
            if attempt in self._failed_attempts:
                raise _invalid_credentials(credentials)
            if wait_s := self._throttle.wait_s(source, self._clock()):
                await self._delay(source, attempt, wait_s)
                continue
            with self._queued(self._cache.keyed_hash(*credentials)):
                async with self._lock:
                    account = self._cache.find(credentials)  # another request may have proven it meanwhile
                    if account is not None:
                        return account
                    if attempt not in self._failed_attempts and not self._throttle.wait_s(
                        source, self._clock()
                    ):
                        return await self._check(credentials, source, attempt)

    def is_throttled(self, client_ip: str) -> bool:
        """True if the next guess from the address ``client`` is not looked at yet."""
        return self._throttle.wait_s(source_of(client_ip), self._clock()) > 0

    def clear_failures(self) -> None:
        """Other accounts are in force: what was wrong may be right."""
        self._failed_attempts.clear()
        self._queued_failures.clear()

    async def _check(self, credentials: Credentials, source: str, attempt: bytes) -> Account:
        accounts, digest = self._cache.accounts, self._cache.keyed_hash(*credentials)
        matched_hash = None
        try:
            if credentials.name is not None and digest not in self._queued_failures:
                matched_hash = await self._compare(credentials.name, credentials.secret)
        except asyncio.CancelledError:  # the client has gone: that saves it nothing
            self._throttle.record_failure(source, self._clock())
            raise
        if credentials.name is not None and matched_hash is not None:
            account = self._cache.add_verified(credentials, credentials.name, matched_hash)
            if account is not None:
                return account
        if accounts is self._cache.accounts:
            self._queued_failures.add(digest)
            self._failed_attempts[attempt] = None
            if len(self._failed_attempts) > CACHED_FAILURES_MAX:
                self._failed_attempts.popitem(last=False)
        delay_s = self._throttle.record_failure(source, self._clock())
        if delay_s / 2 <= THROTTLE_WAIT_S_MAX < delay_s:  # as pauses double, this is so once
            self._report("guesses-slowed", {"reason": "too many wrong passwords or tokens", "client": source})
        raise _invalid_credentials(credentials)

    async def _compare(self, name: str, password: str) -> str | None:
        """The hash of the account's password, if it is that of ``password``."""
        decoy_seed = int.from_bytes(self._cache.keyed_hash(name), "big")
        hashes, are_genuine = self._cache.accounts.passwords_to_try(name, decoy_seed)

        def compare() -> str | None:
            matches = [text for text in hashes if PasswordHash.parse(text).verify(password)]
            return matches[0] if matches and are_genuine else None

        if not hashes:
            return None
        return await asyncio.get_running_loop().run_in_executor(self._executor, compare)

    async def _delay(self, source: str, attempt: bytes, wait_s: float) -> None:
        """Let one guess of a place wait, if it is not for long. Raises ``UnknownClientError``."""
        if wait_s > THROTTLE_WAIT_S_MAX or self._delayed.get(source, attempt) != attempt:
            raise AuthenticationError(
                "Too many wrong passwords or tokens came from your address",
                failure=AuthFailure.THROTTLED,
                retry_after_s=ceil(wait_s),
            )
        self._delayed[source] = attempt
        try:
            await self._sleep(wait_s)
        finally:
            self._delayed.pop(source, None)

    @contextmanager
    def _queued(self, digest: bytes) -> Iterator[None]:
        """Count a request among those that wait for their turn. Raises ``UnknownClientError``."""
        if len(self._waiting) >= QUEUED_MAX and digest not in self._waiting:
            raise AuthenticationError(
                "Too many clients are waiting for a password check",
                failure=AuthFailure.BUSY,
                retry_after_s=BUSY_RETRY_AFTER_S,
            )
        self._waiting[digest] += 1
        try:
            yield
        finally:
            self._waiting[digest] -= 1
            if not self._waiting[digest]:
                del self._waiting[digest]
                self._queued_failures.discard(digest)


def _invalid_credentials(credentials: Credentials) -> AuthenticationError:
    what = "this token" if credentials.name is None else "this name and password"
    return AuthenticationError(f"No account has {what}")
