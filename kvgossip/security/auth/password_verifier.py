"""Verifies and caches credentials, with protection against password guessing.

**Checks are serialized.** The slow hash runs on one dedicated thread. The throttle therefore sees the results
of all earlier attempts, even concurrent ones. After several failures from one *source*, further attempts are
first delayed and then rejected with a retry time. A source is an IPv4 address or an IPv6 /64 prefix, which
typically belongs to one household or host.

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
from hashlib import blake2b
from ipaddress import IPv6Address, ip_address
from math import ceil
from os import urandom

from kvgossip.security.auth.accounts_file import Account
from kvgossip.security.auth.active_accounts import ActiveAccounts
from kvgossip.security.auth.credentials import AuthenticationError, AuthFailure, Credentials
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
class _LoginAttempt:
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
        self._failed_attempts: OrderedDict[_LoginAttempt, None] = OrderedDict()
        """Recent failures, oldest first."""
        self._queue: dict[bytes, _QueueEntry] = {}
        """The requests that hold or await the lock, by the hash of their credentials."""
        self._queued_sources: list[str] = []
        """The source of each of those requests."""
        self._delayed: dict[str, _LoginAttempt] = {}
        """The single attempt per source that is waiting for the throttle."""
        self._lock = asyncio.Lock()
        self._executor = ThreadPoolExecutor(1, thread_name_prefix="password")

    async def verify(self, credentials: Credentials, client_ip: str) -> Account:
        """Return the account that ``credentials`` belong to. Raises ``AuthenticationError``."""
        source = source_of(client_ip)
        attempt = _LoginAttempt(source, self._cache.keyed_hash(*credentials))
        while True:
            if attempt in self._failed_attempts:
                raise _invalid_credentials(credentials)
            if wait_s := self._throttle.wait_s(source, self._clock()):
                await self._delay(attempt, wait_s)
                continue
            # An early comparison with the cache is a guess too. It must either succeed or join the queue, so
            # that the throttle sees its failure before the source's next one.
            is_alone = source not in self._queued_sources and len(self._queue) < QUEUED_MAX
            if is_alone and (account := self._cache.find(credentials)):
                return account
            with self._queued(attempt) as entry:
                async with self._lock:
                    # Other attempts may have failed while this one waited for the lock. If so, start over.
                    if attempt not in self._failed_attempts and not self.is_throttled(client_ip):
                        # Another request may have verified these credentials.
                        return self._cache.find(credentials) or await self._check(credentials, attempt, entry)

    def is_throttled(self, client_ip: str) -> bool:
        """Return True if the next attempt from ``client_ip`` would be delayed or rejected."""
        return self._throttle.wait_s(source_of(client_ip), self._clock()) > 0

    def clear_failures(self) -> None:
        """Clear the cached failures after a reload, which may have made them valid."""
        self._failed_attempts.clear()
        for entry in self._queue.values():
            entry.has_failed = False

    async def _check(self, credentials: Credentials, attempt: _LoginAttempt, entry: _QueueEntry) -> Account:
        """Verify one attempt under the lock, and record its outcome. Raises ``AuthenticationError``."""
        source, accounts_before = attempt.source, self._cache.accounts
        if not entry.has_failed and (account := await self._verify_password(credentials)):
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

    async def _delay(self, attempt: _LoginAttempt, wait_s: float) -> None:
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
    def _queued(self, attempt: _LoginAttempt) -> Iterator[_QueueEntry]:
        """Count a request as queued. Raises ``AuthenticationError`` if the queue is full."""
        credentials_hash = attempt.credentials_hash
        if len(self._queue) >= QUEUED_MAX and credentials_hash not in self._queue:
            raise AuthenticationError(
                "Too many clients are waiting for a password check",
                failure=AuthFailure.BUSY,
                retry_after_s=BUSY_RETRY_AFTER_S,
            )
        entry = self._queue.setdefault(credentials_hash, _QueueEntry())
        entry.request_count += 1
        self._queued_sources.append(attempt.source)
        try:
            yield entry
        except asyncio.CancelledError:  # disconnecting must not evade the throttle
            self._throttle.record_failure(attempt.source, self._clock())
            raise
        finally:
            self._queued_sources.remove(attempt.source)
            entry.request_count -= 1
            if not entry.request_count:
                del self._queue[credentials_hash]


def _invalid_credentials(credentials: Credentials) -> AuthenticationError:
    what = "this token" if credentials.name is None else "this name and password"
    return AuthenticationError(f"No account has {what}")


# -- the cache


HEADERS_MAX = 10_000


class CredentialCache:
    """The active accounts, and the credentials and headers that have been verified against them.

    Tokens are looked up by their hash in the active accounts. A verified name and password stay cached until
    the password is removed from the file, so that table has at most one entry per password. Valid
    ``Authorization`` headers are cached too, which saves parsing them. That cache is per client address: an
    authenticated client keeps working while its address is throttled, but other addresses cannot use its
    entry.

    Cache keys are keyed hashes, so neither the keys nor the lookup time reveal a credential.
    """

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


# -- the throttle


FREE_ATTEMPTS = 5
INITIAL_DELAY_S = 0.5
DELAY_S_MAX = 60.0
RESET_AFTER_S = 600.0
SOURCES_MAX = 10_000
_TEXT_CHARS_MAX = 64


@dataclass(slots=True)
class _SourceState:
    failure_count: int
    next_attempt_s: float
    """The earliest time at which the next attempt is checked."""


class LoginThrottle:
    """Delays logins with exponential backoff per source. ``now_s`` must come from a monotonic clock.

    After the free attempts, each failure doubles the delay, up to one attempt per minute. Ten minutes without
    a failure reset the count.

    The table of sources is bounded, and evicts the oldest first. An attacker with enough addresses to
    overflow it gains nothing from the eviction, because each new address gets undelayed attempts anyway.
    """

    def __init__(self) -> None:
        self._sources: OrderedDict[str, _SourceState] = OrderedDict()

    def __len__(self) -> int:
        return len(self._sources)

    def wait_s(self, source: str, now_s: float) -> float:
        """Return how long the next attempt from ``source`` must wait, or 0 if it may proceed."""
        state = self._sources.get(source)
        return 0.0 if state is None else max(0.0, state.next_attempt_s - now_s)

    def record_failure(self, source: str, now_s: float) -> float:
        """Record a failed login, and return the delay before the next attempt."""
        state = self._sources.pop(source, None)
        if state is None or now_s - state.next_attempt_s > RESET_AFTER_S:
            state = _SourceState(0, now_s)
        state.failure_count += 1
        state.next_attempt_s = now_s + _delay_s(state.failure_count)
        self._sources[source] = state  # reinserted, so that it is evicted last
        if len(self._sources) > SOURCES_MAX:
            self._sources.popitem(last=False)
        return state.next_attempt_s - now_s


def source_of(client_ip: str) -> str:
    try:
        address = ip_address(client_ip.partition("%")[0])
    except ValueError:
        return client_ip[:_TEXT_CHARS_MAX]
    if not isinstance(address, IPv6Address):
        return str(address)
    if address.ipv4_mapped is not None:
        return str(address.ipv4_mapped)
    return f"{IPv6Address(int(address) >> 64 << 64)}/64"


def _delay_s(failure_count: int) -> float:
    excess = failure_count - FREE_ATTEMPTS
    if excess < 0:
        return 0.0
    return float(min(INITIAL_DELAY_S * 2 ** min(excess, 16), DELAY_S_MAX))
