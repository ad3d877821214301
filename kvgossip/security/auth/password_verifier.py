"""Verifies credentials that are not cached, with protection against password guessing.

**Checks are serialized.** The slow hash runs on one dedicated thread. The throttle therefore sees the results
of all earlier attempts, even concurrent ones. After several failures from one *source* (an IPv4 address or
IPv6 /64 prefix, see ``login_throttle.py``), further attempts are first delayed and then rejected with a retry
time.

**A repeated failure counts once.** A client that keeps sending an outdated password neither occupies the
thread nor locks out others at its address.

**Names cannot be enumerated.** An unknown name takes as long as a wrong password, and gets the same error.
"""

import asyncio
from collections import OrderedDict
from collections.abc import Awaitable, Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager
from dataclasses import dataclass
from math import ceil

from kvgossip.security.auth.account import Account
from kvgossip.security.auth.credential_cache import CredentialCache
from kvgossip.security.auth.credentials import Credentials
from kvgossip.security.auth.errors import AuthenticationError, AuthFailure
from kvgossip.security.auth.login_throttle import LoginThrottle, source_of
from kvgossip.security.auth.password_hash import PasswordHash

THROTTLE_WAIT_S_MAX = 2.0
"""An attempt that the throttle would delay for longer than this is rejected instead."""
QUEUED_MAX = 64
"""The limit on distinct queued credentials: about 15 seconds of work."""
BUSY_RETRY_AFTER_S = 5
"""The retry time reported to clients when the queue is full."""
CACHED_FAILURES_MAX = 4_096

ReportEvent = Callable[[str, dict[str, str | int]], None]
"""A logging callback that receives an event's name and fields."""


@dataclass(frozen=True, slots=True)
class _Attempt:
    """Identifies a login attempt without retaining its password or token."""

    source: str
    credentials_hash: bytes


@dataclass(slots=True)
class _QueueEntry:
    """The queued requests that present the same credentials, from any source."""

    request_count: int = 0
    has_failed: bool = False
    """True once one of them has failed, so that the others can skip the slow hash."""


class PasswordVerifier:
    """Checks one login attempt at a time."""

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
        self._failed_attempts: OrderedDict[_Attempt, None] = OrderedDict()
        """Recent failures, oldest first."""
        self._queue: dict[bytes, _QueueEntry] = {}
        """The requests that hold or await the lock, by the hash of their credentials."""
        self._delayed: dict[str, _Attempt] = {}
        """The single attempt per source that is waiting for the throttle."""
        self._lock = asyncio.Lock()
        self._executor = ThreadPoolExecutor(1, thread_name_prefix="password")

    async def verify(self, credentials: Credentials, client_ip: str) -> Account:
        """Return the account that ``credentials`` belong to. Raises ``AuthenticationError``."""
        source = source_of(client_ip)
        attempt = _Attempt(source, self._cache.keyed_hash(*credentials))
        while True:
            if attempt in self._failed_attempts:
                raise _invalid_credentials(credentials)
            if wait_s := self._throttle.wait_s(source, self._clock()):
                await self._delay(attempt, wait_s)
                continue
            with self._queued(attempt.credentials_hash) as entry:
                async with self._lock:
                    account = self._cache.find(credentials)  # another request may have verified them
                    if account is not None:
                        return account
                    # Other attempts may have failed while this one waited for the lock. If so, start over.
                    if attempt not in self._failed_attempts and not self.is_throttled(client_ip):
                        return await self._check(credentials, attempt, entry)

    def is_throttled(self, client_ip: str) -> bool:
        """Return True if the next attempt from ``client_ip`` would be delayed or rejected."""
        return self._throttle.wait_s(source_of(client_ip), self._clock()) > 0

    def clear_failures(self) -> None:
        """Clear the cached failures after a reload, which may have made them valid."""
        self._failed_attempts.clear()
        for entry in self._queue.values():
            entry.has_failed = False

    async def _check(self, credentials: Credentials, attempt: _Attempt, entry: _QueueEntry) -> Account:
        """Verify one attempt under the lock, and record its outcome. Raises ``AuthenticationError``."""
        source, accounts_before = attempt.source, self._cache.accounts
        if not entry.has_failed:
            try:
                account = await self._verify_password(credentials)
            except asyncio.CancelledError:  # disconnecting must not evade the throttle
                self._throttle.record_failure(source, self._clock())
                raise
            if account is not None:
                return account
        # A reload during the check may have made the credentials valid, so the failure is then not cached.
        was_reloaded = self._cache.accounts is not accounts_before
        if not was_reloaded:
            entry.has_failed = True
            self._failed_attempts[attempt] = None
            if len(self._failed_attempts) > CACHED_FAILURES_MAX:
                self._failed_attempts.popitem(last=False)
        delay_s = self._throttle.record_failure(source, self._clock())
        if delay_s / 2 <= THROTTLE_WAIT_S_MAX < delay_s:  # true only once, as delays double
            self._report("guesses-slowed", {"reason": "too many wrong passwords or tokens", "client": source})
        raise _invalid_credentials(credentials)

    async def _verify_password(self, credentials: Credentials) -> Account | None:
        """If the name and password are valid, cache them and return their account."""
        if credentials.name is None:
            return None  # this is a bearer token, and the cache would have found a valid one
        matched_hash = await self._compare(credentials.name, credentials.secret)
        if matched_hash is None:
            return None
        return self._cache.add_verified(credentials, credentials.name, matched_hash)

    async def _compare(self, name: str, password: str) -> str | None:
        """Return the account's stored hash that matches ``password``, or None.

        For an unknown name, another account's hashes are checked as decoys to take the same time, and the
        result is discarded.
        """
        decoy_seed = int.from_bytes(self._cache.keyed_hash(name), "big")
        hashes, are_genuine = self._cache.accounts.passwords_to_try(name, decoy_seed)

        def compare() -> str | None:
            matches = [text for text in hashes if PasswordHash.parse(text).verify(password)]
            return matches[0] if matches and are_genuine else None

        if not hashes:
            return None
        return await asyncio.get_running_loop().run_in_executor(self._executor, compare)

    async def _delay(self, attempt: _Attempt, wait_s: float) -> None:
        """Wait out a short delay, for one attempt per source. Otherwise raise ``AuthenticationError``."""
        if wait_s > THROTTLE_WAIT_S_MAX or self._delayed.get(attempt.source, attempt) != attempt:
            raise AuthenticationError(
                "Too many wrong passwords or tokens came from your address",
                failure=AuthFailure.THROTTLED,
                retry_after_s=ceil(wait_s),
            )
        self._delayed[attempt.source] = attempt
        try:
            await self._sleep(wait_s)
        finally:
            self._delayed.pop(attempt.source, None)

    @contextmanager
    def _queued(self, credentials_hash: bytes) -> Iterator[_QueueEntry]:
        """Count a request as queued. Raises ``AuthenticationError`` if the queue is full."""
        if len(self._queue) >= QUEUED_MAX and credentials_hash not in self._queue:
            raise AuthenticationError(
                "Too many clients are waiting for a password check",
                failure=AuthFailure.BUSY,
                retry_after_s=BUSY_RETRY_AFTER_S,
            )
        entry = self._queue.setdefault(credentials_hash, _QueueEntry())
        entry.request_count += 1
        try:
            yield entry
        finally:
            entry.request_count -= 1
            if not entry.request_count:
                del self._queue[credentials_hash]


def _invalid_credentials(credentials: Credentials) -> AuthenticationError:
    what = "this token" if credentials.name is None else "this name and password"
    return AuthenticationError(f"No account has {what}")
