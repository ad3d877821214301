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
from kvgossip.security.auth.credential_cache import KnownClients
from kvgossip.security.auth.credentials import Credentials
from kvgossip.security.auth.errors import Refusal, UnknownClientError
from kvgossip.security.auth.login_throttle import LoginThrottle, place_of
from kvgossip.security.auth.password_hash import PasswordHash

HELD_S_MAX = 2.0
"""A guess that must wait longer than this is refused instead."""
WAITING_MAX = 64
"""As many different guesses may wait for their turn: about 15 seconds of work."""
BUSY_S = 5
"""When those are told to try again that find no place among them."""
WRONG_MAX = 4_096
"""As many wrong guesses are remembered."""

ReportEvent = Callable[[str, dict[str, str | int]], None]
"""Takes the name of a log event and its fields."""


class PasswordVerifier:
    """Looks at one guess at a time."""

    def __init__(
        self,
        known: KnownClients,
        report: ReportEvent,
        *,
        clock: Callable[[], float],
        pause: Callable[[float], Awaitable[None]],
    ) -> None:
        self._known = known
        self._report = report
        self._clock = clock
        self._pause = pause
        self._brake = LoginThrottle()
        self._wrong: OrderedDict[bytes, None] = OrderedDict()
        """The latest wrong ones, by the hash of the place and of what was shown."""
        self._waiting: Counter[bytes] = Counter()
        """How many requests wait for their turn with each name and secret, by their hash."""
        self._wrong_now: set[bytes] = set()
        """Those of them that were found to be wrong, from whichever place."""
        self._held: dict[str, bytes] = {}
        """The guess that the brake lets wait, of each place that has one."""
        self._turn = asyncio.Lock()
        self._thread = ThreadPoolExecutor(1, thread_name_prefix="password")

    async def examine(self, shown: Credentials, client: str) -> Account:
        """The account that ``shown`` proves. Raises ``UnknownClientError``."""
        place = place_of(client)
        guess = self._known.hash_of(*shown, place)
        while True:
            if guess in self._wrong:
                raise _wrong(shown)
            if wait_s := self._brake.wait_s(place, self._clock()):
                await self._hold(place, guess, wait_s)
                continue
            with self._queued(self._known.hash_of(*shown)):
                async with self._turn:
                    found = self._known.find(shown)  # another request may have proven it meanwhile
                    if found is not None:
                        return found
                    if guess not in self._wrong and not self._brake.wait_s(place, self._clock()):
                        return await self._check(shown, place, guess)

    def must_wait(self, client: str) -> bool:
        """True if the next guess from the address ``client`` is not looked at yet."""
        return self._brake.wait_s(place_of(client), self._clock()) > 0

    def forget_wrong(self) -> None:
        """Other accounts are in force: what was wrong may be right."""
        self._wrong.clear()
        self._wrong_now.clear()

    async def _check(self, shown: Credentials, place: str, guess: bytes) -> Account:
        in_force, pair = self._known.in_force, self._known.hash_of(*shown)
        proof = None
        try:
            if shown.name is not None and pair not in self._wrong_now:
                proof = await self._compare(shown.name, shown.secret)
        except asyncio.CancelledError:  # the client has gone: that saves it nothing
            self._brake.note_wrong(place, self._clock())
            raise
        if shown.name is not None and proof is not None:
            account = self._known.remember(shown, shown.name, proof)
            if account is not None:
                return account
        if in_force is self._known.in_force:
            self._wrong_now.add(pair)
            self._wrong[guess] = None
            if len(self._wrong) > WRONG_MAX:
                self._wrong.popitem(last=False)
        pause_s = self._brake.note_wrong(place, self._clock())
        if pause_s / 2 <= HELD_S_MAX < pause_s:  # as pauses double, this is so once
            self._report("guesses-slowed", {"reason": "too many wrong passwords or tokens", "client": place})
        raise _wrong(shown)

    async def _compare(self, name: str, password: str) -> str | None:
        """The hash of the account's password, if it is that of ``password``."""
        lot = int.from_bytes(self._known.hash_of(name), "big")
        hashes, are_own = self._known.in_force.passwords_to_try(name, lot)

        def compare() -> str | None:
            fitting = [text for text in hashes if PasswordHash.parse(text).is_of(password)]
            return fitting[0] if fitting and are_own else None

        if not hashes:
            return None
        return await asyncio.get_running_loop().run_in_executor(self._thread, compare)

    async def _hold(self, place: str, guess: bytes, wait_s: float) -> None:
        """Let one guess of a place wait, if it is not for long. Raises ``UnknownClientError``."""
        if wait_s > HELD_S_MAX or self._held.get(place, guess) != guess:
            raise UnknownClientError(
                "Too many wrong passwords or tokens came from your address",
                why=Refusal.HELD,
                wait_s=ceil(wait_s),
            )
        self._held[place] = guess
        try:
            await self._pause(wait_s)
        finally:
            self._held.pop(place, None)

    @contextmanager
    def _queued(self, pair: bytes) -> Iterator[None]:
        """Count a request among those that wait for their turn. Raises ``UnknownClientError``."""
        if len(self._waiting) >= WAITING_MAX and pair not in self._waiting:
            raise UnknownClientError(
                "Too many clients are waiting for a password check", why=Refusal.BUSY, wait_s=BUSY_S
            )
        self._waiting[pair] += 1
        try:
            yield
        finally:
            self._waiting[pair] -= 1
            if not self._waiting[pair]:
                del self._waiting[pair]
                self._wrong_now.discard(pair)


def _wrong(shown: Credentials) -> UnknownClientError:
    what = "this token" if shown.name is None else "this name and password"
    return UnknownClientError(f"No account has {what}")
