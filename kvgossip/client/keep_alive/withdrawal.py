"""Ends a holder's part in a key: hands the key over to a claimant, or else removes it.

A delete would win over an earlier replacement that has not arrived yet, whereas a touch never does. Unless
all members confirm the version, it is therefore removed by letting it expire at once.

A handover gives the key the claimant's value until its claim ends, so it never prolongs the registration of a
dead holder. That version is released, so the claimant may remove it even before it has taken the key over.
"""

from collections.abc import Callable
from contextlib import suppress
from dataclasses import dataclass
from enum import Enum, auto
from typing import Any

from kvgossip.client.errors import RejectedError, RequestError
from kvgossip.client.http.request import Call
from kvgossip.client.keep_alive.claims import Claim, ClaimCalls, Roster
from kvgossip.client.keep_alive.steps import SHORTEST_TTL_S, KeyCalls, Pause, Send, Steps, Version, format_ttl
from kvgossip.client.nodes.node_url import NodeUrl
from kvgossip.client.replicas import ReplicaGoal

CONFIRMATION_WAIT_S = 0.5
"""How long a node waits for all members to confirm the version that is about to be deleted."""
TIMEOUT_S_MIN = 0.25


class Withdrawal(Enum):
    DONE = auto()
    """The value is gone."""
    REPLACED = auto()
    """The key belongs to another client, and stays."""
    HANDED_OVER = auto()
    """The key has the value of another holder, and expires unless that holder renews it."""
    FAILED = auto()
    """No node could be asked. The value stays until it expires."""


@dataclass(slots=True, kw_only=True)
class NodeWithdrawal:
    """The withdrawal at one node. Times are by that node's clock."""

    url: NodeUrl
    calls: KeyCalls
    claim_calls: ClaimCalls
    clock: Callable[[], float]
    deadline_s: float
    """For all nodes together."""
    timeout_s: float
    is_own: Callable[[Version], bool]
    own_etags: dict[str, float]
    """The versions to release, and when a claim for each ends at the latest."""
    newest_timestamp: tuple[int, ...]
    is_confirmed: bool
    """Whether reads ask all members, so that the outcome holds for all. Cleared if one is missing."""

    def run(self) -> Steps[Withdrawal]:
        """Read again after each write, because other holders may be ending too. Raises ``RequestError``."""
        handed_etag: str | None = None
        released: set[str] = set()
        while True:
            found = yield from self._read_key()
            roster = yield from self._read_roster()
            roster.released.update(self.own_etags)
            has_lost_ttl = found.body == self.calls.body and found.expires_ms is None
            is_removable = self.is_own(found) or has_lost_ttl or found.etag in roster.released
            is_foreign = found.body is not None and not is_removable
            claim = roster.next_owner(found.body)
            if (roster.claims or is_foreign) and (unreleased := self.own_etags.keys() - released):
                for etag in sorted(unreleased):
                    yield from self._release(etag)
                released |= unreleased
                continue
            if found.body is None or is_foreign:
                is_current = self.is_confirmed or found.timestamp >= self.newest_timestamp
                return Withdrawal.REPLACED if is_foreign and is_current else Withdrawal.DONE
            if claim is None:
                if (yield from self._remove(found)):
                    return Withdrawal.DONE
            elif found.etag == handed_etag and found.body == claim.version.body:
                return Withdrawal.HANDED_OVER
            elif handed_etag := (yield from self._hand_over(found, claim)):
                released.add(handed_etag)

    def _read_key(self) -> Steps[Version]:
        if self.is_confirmed:
            with suppress(RejectedError):  # the plain read reports any cause other than a missing member
                confirmed: Version = yield self._send_to_all(self.calls.get())
                return confirmed
        self.is_confirmed = False
        found: Version = yield self._send(self.calls.get())
        return found

    def _read_roster(self) -> Steps[Roster]:
        for send in [self._send_to_all, self._send] if self.is_confirmed else [self._send]:
            with suppress(RequestError):
                return (yield from self.claim_calls.read(send))
        return Roster([], set())

    def _release(self, etag: str) -> Steps[None]:
        with suppress(RequestError):
            yield self._send(self.claim_calls.release(etag, self.own_etags[etag] - self.clock()))

    def _hand_over(self, found: Version, claim: Claim) -> Steps[str | None]:
        """Return the ETag of the version that is left behind, or None if the key has just changed."""
        ttl = format_ttl(claim.until_s - self.clock())
        if found.body == claim.version.body:
            call = self.calls.touch(found, ttl)
        else:
            call = self.calls.put_value(claim.version, found, ttl)
        handed: Version | None = yield self._send(call)._replace(joins_session=True)
        if handed is None:
            return None
        self.own_etags[handed.etag] = max(claim.until_s, self.own_etags.get(handed.etag, 0))
        yield from self._release(handed.etag)
        return handed.etag

    def _remove(self, found: Version) -> Steps[bool]:
        if self.is_confirmed:
            removed = yield self._send(self.calls.delete(found))._replace(joins_session=True)
        else:
            removed = yield self._send(self.calls.touch(found, format_ttl(SHORTEST_TTL_S)))
            yield Pause(2 * SHORTEST_TTL_S)
        return removed is not None

    def _send(self, call: Call[Any]) -> Send:
        remaining_s = self.deadline_s - self.clock()
        if remaining_s <= 0:
            raise RequestError("the withdrawal has timed out")
        return Send(self.url, call, max(min(remaining_s, self.timeout_s), TIMEOUT_S_MIN))

    def _send_to_all(self, call: Call[Any]) -> Send:
        return self._send(ReplicaGoal("all", CONFIRMATION_WAIT_S).apply(call))
