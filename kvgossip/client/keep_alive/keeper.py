"""Decides where and when a key is written, renewed and withdrawn. It does no I/O.

The keeper works in *rounds*, three for each TTL. A round first renews: it visits the nodes in the order of
their URLs until a connected one holds the value, and the newest version has been renewed. Only then does it
write the value where it is missing. A node that merely lags behind therefore causes no event for watchers.

Two rules protect the values of other clients:

* Every write but the first is conditional on the version that its node has just shown.
* Another value is overwritten only if its timestamp shows that it has already lost to a newer write. While a
  replacement exists, the keeper writes nowhere, and it resumes once the replacement is gone.

Only the owner renews. A standby reads the key and maintains a claim. If it finds its own value with less than
half of its TTL left, or without a TTL, it takes the key over by writing it. An owner learns only in its next
round that it has been overwritten, so whoever overwrites a value with a TTL files a claim on its behalf.
"""

import time
from collections.abc import Callable, Sequence
from contextlib import suppress
from math import inf
from typing import NamedTuple

from kvgossip.client.errors import RejectedError, RequestError
from kvgossip.client.http.connection_errors import TimedOut
from kvgossip.client.http.failover import FAILOVER_TIMEOUT_S, NodeOrder, combine_errors
from kvgossip.client.keep_alive.claims import MAP_SUFFIX, Claim, ClaimCalls
from kvgossip.client.keep_alive.steps import KeyCalls, Pause, Send, Steps, Version, is_cut_off
from kvgossip.client.keep_alive.withdrawal import NodeWithdrawal, Withdrawal
from kvgossip.client.log import log
from kvgossip.client.nodes.node_url import NodeUrl

RENEWALS_PER_TTL = 3
RETRY_S_MIN = 0.25
RETRY_S_MAX = 1.0
"""The longest pause while no node accepts the key."""
CUT_OFF_NOTICE_S = 5.0
"""How long a node may take to notice that it hears from no peer, with a margin.

If rounds are closer together than that, the one that learns of it may come after the expiry. The keeper then
also asks between rounds, every ``CUT_OFF_POLL_S``.
"""
CUT_OFF_POLL_S = 0.5
TIMEOUT_S_MAX = 10.0
WITHDRAWAL_S_MAX = 4.0
LATE_ROUND_S = 3.0
"""How late the round of another holder may be, for example because it has to try a second node."""


class _Visit(NamedTuple):
    """What a round has found at one node. If ``version`` is the keeper's own, it has been renewed."""

    url: NodeUrl
    is_cut_off: bool
    version: Version


class Keeper:
    """A driver performs the steps of ``register``, ``renew`` and ``withdraw``, in that order.

    It may abandon the first two at any step.
    """

    def __init__(
        self,
        calls: KeyCalls,
        node_order: NodeOrder,
        *,
        timeout_s: float,
        warn: Callable[[str], None] = log.warning,
        clock: Callable[[], float] = time.monotonic,
    ) -> None:
        """The URLs before the one that ``node_order`` prefers count as failing until they respond."""
        self.withdrawal: Withdrawal | None = None
        self._calls = calls
        self._claim_calls = ClaimCalls(calls.key)
        self._node_order = node_order
        self._urls = tuple(dict.fromkeys(node_order.urls))
        self._warn = warn
        self._clock = clock
        self._ttl_s = float(calls.ttl)
        self._interval_s = self._ttl_s / RENEWALS_PER_TTL
        self._full_timeout_s = timeout_s
        self._timeout_s = self._short_timeout_s

        self._own: Version | None = None
        """The newest version that this keeper has written."""
        self._held: dict[NodeUrl, Version] = {}
        """The version that each node has last renewed. Across a partition, they may differ."""
        self._is_write_in_doubt = False
        self._newest_timestamp: tuple[int, ...] = ()
        """Of all versions and deletes that any node has shown. Every older one is going to lose."""
        self._overwritten_timestamp: tuple[int, ...] | None = None
        """The newest timestamp as of the last write, which a node with a slow clock may not exceed."""
        self._replacement: tuple[NodeUrl, float] | None = None
        """Where and when a replacement was last seen."""
        self._node_clock_offset_s = time.time() - clock()

        self._is_standby = False
        self._claim_due_s = -inf
        self._former_etags: dict[str, float] = {}
        """The earlier versions of this keeper, and the node's time at which no claim for them is left."""
        self._predecessor: Version | None = None
        """A version of another client that is being overwritten, until a claim for it has been filed."""

        self._failing: dict[NodeUrl, RequestError] = {}
        self._passed_over = set(self._urls[: self._urls.index(node_order.first)])
        self._postponed: dict[NodeUrl, int] = {}
        """The URLs for which the last round had no time. They come first among those that fail."""
        self._lacking: set[NodeUrl] = set()
        """The nodes that lacked the value in the last round."""
        self._reported: set[object] = set()

    @property
    def is_replaced(self) -> bool:
        return self._replacement is not None

    def register(self, wait_s: float = inf) -> Steps[None]:
        """Write the value, whatever the key holds. Wait up to ``wait_s`` for a node that is not ready.

        Raises ``RequestError`` if no URL leads to a node, or the node rejects the account or the write.
        """
        deadline_s = self._clock() + wait_s
        unready: RequestError | None = None
        while not (yield from self._register_anywhere()):
            errors = list(self._failing.values())
            now_unready = next(filter(_is_temporary, errors), None)
            unready = now_unready or unready
            # A node that was starting may also restart, so its URL no longer counts as wrong.
            is_denied = now_unready is None and any(isinstance(error, RejectedError) for error in errors)
            if unready is None or is_denied or self._clock() >= deadline_s:
                raise now_unready or combine_errors(errors)
            self._report("unready", f"waiting for a node to accept it: {unready}")
            yield Pause(min(RETRY_S_MAX, max(0, deadline_s - self._clock())), is_retry=True)
        self._report_failures()

    def renew(self) -> Steps[None]:
        """Keep the value alive for ever. No failure of a request ends this."""
        # An early first round notices a node that is cut off, and a predecessor's delete.
        yield Pause(min(self._interval_s, RETRY_S_MAX))
        retry_s = RETRY_S_MIN
        while True:
            started_s, own = self._clock(), self._own
            visits = yield from self._visit_nodes()
            visits = yield from self._write_where_needed(visits)
            yield from self._maintain_claims(visits)
            self._report_round(visits)
            self._adapt_timeout(visits, self._clock() - started_s)
            due_s = min(started_s + self._interval_s, self._replacement_expiry_s(visits))
            if own is not None and own.etag in self._former_etags:
                due_s = min(due_s, self._clock() + RETRY_S_MAX)  # another holder may have written too
            connected = [visit.url for visit in visits if not visit.is_cut_off]
            if connected:
                retry_s = RETRY_S_MIN
                yield from self._wait_for_round(due_s, connected[0])
            else:
                retry_s = min(retry_s, self._interval_s, inf if visits else RETRY_S_MAX)
                due_s = min(self._clock() + retry_s, due_s)
                yield Pause(max(0, due_s - self._clock()), is_retry=self._has_failures)
                retry_s *= 2

    def withdraw(self) -> Steps[None]:
        """Remove the value or hand the key over, within ``WITHDRAWAL_S_MAX``, and set ``withdrawal``."""
        if self._own is None and not self._is_write_in_doubt:
            self.withdrawal = Withdrawal.DONE
            return
        deadline_s = self._clock() + WITHDRAWAL_S_MAX
        outcomes: list[Withdrawal] = []
        own_etags = {etag: end_s for etag, end_s in self._former_etags.items() if end_s > self._node_time_s()}
        if self._own is not None:
            own_etags[self._own.etag] = self._node_time_s() + self._ttl_s
        yield from self._update_urls()
        urls = self._responsive_first()
        for index, url in enumerate(urls):
            remaining_s = deadline_s - self._clock()
            if remaining_s <= 0 or (outcomes and url in self._failing):
                break
            timeout_s = remaining_s / min(len(urls) - index, 3)
            yield from self._claim_for_predecessor(url, timeout_s / 2)
            at_node = NodeWithdrawal(
                url=url,
                calls=self._calls,
                claim_calls=self._claim_calls,
                clock=self._node_time_s,
                deadline_s=deadline_s + self._node_clock_offset_s,
                timeout_s=timeout_s,
                is_own=self._is_own,
                own_etags=own_etags,
                newest_timestamp=self._newest_timestamp,
                is_confirmed=not outcomes,
            )
            try:
                outcomes.append((yield from at_node.run()))
            except RequestError as error:
                self._failing[url] = error
                continue
            if at_node.is_confirmed:
                break
        if outcomes:
            self.withdrawal = max(outcomes, key=lambda outcome: outcome is not Withdrawal.DONE)
        else:
            self.withdrawal = Withdrawal.FAILED
            self._say(f"not deleted, so it expires within {self._ttl_s:g}s: {self._describe_failures()}")

    # -- registering

    def _register_anywhere(self) -> Steps[bool]:
        yield from self._update_urls()
        attempts = [
            (url, self._short_timeout_s) for url in sorted(self._urls, key=self._passed_over.__contains__)
        ]
        if len(attempts) == 1:
            attempts = [(self._urls[0], self._full_timeout_s)]
        for url, timeout_s in attempts:  # the loop appends retries to this list
            try:
                if not self._is_write_in_doubt:
                    with suppress(RejectedError):  # the write reports the cause, if it is affected too
                        self._predecessor = yield Send(url, self._calls.get(), timeout_s)
                if (yield from self._put(url, None, timeout_s)) is None:
                    raise RequestError(f"{url.redacted}: the write was rejected; does a proxy alter it?")
            except RequestError as error:
                # Another node may already know a new account, but would repeat any other rejection.
                if isinstance(error, RejectedError) and error.status != 401 and not _is_temporary(error):
                    raise
                self._failing[url] = error
                is_waiting = any(map(_is_temporary, self._failing.values()))
                if isinstance(error, TimedOut) and timeout_s < self._full_timeout_s and not is_waiting:
                    attempts.append((url, self._full_timeout_s))
            else:
                self._failing.pop(url, None)
                yield from self._claim_for_predecessor(url, timeout_s)
                return True
        return False

    def _put(self, url: NodeUrl, over: Version | None, timeout_s: float) -> Steps[Version | None]:
        was_in_doubt, self._is_write_in_doubt = self._is_write_in_doubt, True
        try:
            written: Version | None = yield Send(url, self._calls.put(over), timeout_s, over is None)
        except RequestError as error:
            self._is_write_in_doubt = was_in_doubt or getattr(error, "maybe_applied", False)
            raise
        self._is_write_in_doubt = was_in_doubt
        if written is not None:
            if self._own is None and written.timestamp:  # an estimate, which the first touch corrects
                self._node_clock_offset_s = written.timestamp[0] / 1_000 - self._clock()
            self._adopt(url, written)
            self._overwritten_timestamp = (
                self._newest_timestamp if written.timestamp < self._newest_timestamp else None
            )
        return written

    def _adopt(self, url: NodeUrl, version: Version) -> None:
        """Record that a node holds a version of this keeper."""
        self._held[url] = version
        self._newest_timestamp = max(self._newest_timestamp, version.timestamp)
        if self._own is None or version.timestamp >= self._own.timestamp:
            if self._own is not None and self._own.etag != version.etag:
                now_s = self._node_time_s()
                self._former_etags = {
                    etag: end_s for etag, end_s in self._former_etags.items() if end_s > now_s
                }
                self._former_etags[self._own.etag] = now_s + self._ttl_s
            self._own, self._is_write_in_doubt = version, False

    def _is_own(self, version: Version) -> bool:
        """Whether this keeper has written the version, or has superseded it with the same value."""
        if version.body != self._calls.body:
            return False
        if self._is_write_in_doubt or self._own is None:
            is_predecessor = self._predecessor is not None and version.etag == self._predecessor.etag
            return self._is_write_in_doubt and not is_predecessor
        return version.etag == self._own.etag or version.timestamp < self._own.timestamp

    # -- a round

    def _visit_nodes(self) -> Steps[list[_Visit]]:
        yield from self._update_urls()
        visits: list[_Visit] = []
        deadline_s = self._clock() + self._interval_s
        urls, self._postponed = self._responsive_first(), {}
        for url in urls:
            if visits and self._clock() > deadline_s:
                # Many silent URLs must not let the value expire at the node that responds.
                self._postponed[url] = len(self._postponed)
                continue
            # A node that has failed is tried again afterwards if it comes first, as a local node would.
            if self._is_settled(visits) and self._urls.index(url) > self._urls.index(visits[0].url):
                continue
            try:
                is_node_cut_off = len(self._urls) > 1 and (yield Send(url, is_cut_off(), self._timeout_s))
                visits.append(_Visit(url, is_node_cut_off, (yield from self._renew_at(url))))
                self._passed_over.discard(url)
                self._failing.pop(url, None)
            except RequestError as error:
                self._failing[url] = error
        return visits

    def _is_settled(self, visits: Sequence[_Visit]) -> bool:
        """Whether the majority has a current value, and the version that will win is not about to expire."""
        current = [
            visit
            for visit in visits
            if visit.version.body == self._calls.body or self._is_newest(visit.version)
        ]
        return any(not visit.is_cut_off for visit in current) and self._has_newest(current)

    def _is_newest(self, version: Version) -> bool:
        return version.body is not None and version.timestamp >= self._newest_timestamp

    def _has_newest(self, visits: Sequence[_Visit]) -> bool:
        is_hopeless = self._overwritten_timestamp == self._newest_timestamp and not self.is_replaced
        return any(
            self._is_newest(visit.version) or (is_hopeless and visit.version.body == self._calls.body)
            for visit in visits
        )

    def _renew_at(self, url: NodeUrl) -> Steps[Version]:
        """Renew the keeper's own version if the node has it, and return what the node holds."""
        expected = None if self._is_standby else self._held.get(url, self._own)
        if expected is not None and (yield from self._touch(url, expected)):
            self._held[url] = expected
            return expected
        found: Version = yield Send(url, self._calls.get(), self._timeout_s)
        self._observe(url, found)
        if not self._is_own(found):
            return found
        self._adopt(url, found)
        return found if (yield from self._touch(url, found)) else Version(None)

    def _touch(self, url: NodeUrl, version: Version) -> Steps[bool]:
        touched: Version | None = yield Send(
            url, self._calls.touch(version, self._calls.ttl), self._timeout_s
        )
        if touched is not None and touched.expires_ms is not None:
            self._node_clock_offset_s = touched.expires_ms / 1_000 - self._ttl_s - self._clock()
        return touched is not None

    def _observe(self, url: NodeUrl, found: Version) -> None:
        """Notice a replacement, or its end."""
        if found.timestamp >= self._newest_timestamp:
            self._newest_timestamp = found.timestamp
            is_other_value = found.body not in (None, self._calls.body)
            self._replacement = (url, self._clock()) if is_other_value else None
        elif self._replacement is not None and self._replacement[0] == url:
            self._replacement = None  # its tombstone has been collected, or the node has lost its data

    def _write_where_needed(self, visits: list[_Visit]) -> Steps[list[_Visit]]:
        """Write the value at the visited nodes that replication will not help. Return those that respond."""
        is_out_of_reach = bool(visits) and not self._has_newest(visits)
        if is_out_of_reach and self._replacement and self._clock() - self._replacement[1] >= self._ttl_s:
            self._replacement = None  # after a TTL without a sign of it, being registered matters more
        lacked, self._lacking = self._lacking, set()
        if self._replacement is not None:
            return visits
        for index, visit in enumerate(visits):
            is_missing = visit.version.body != self._calls.body
            has_majority = any(
                other.version.body == self._calls.body and not other.is_cut_off for other in visits
            )
            is_needed = is_missing and (visit.is_cut_off or visit.url in lacked or not has_majority)
            # The newest version would expire unrenewed, and take the value with it when it arrives.
            is_doomed = not self._has_newest(visits) and (is_missing or self._is_own(visit.version))
            if self._must_take_over(visit.version):
                self._predecessor = visit.version
            elif not (is_needed or is_doomed):
                self._lacking.update([visit.url] if is_missing else [])
                continue
            try:
                written = yield from self._put(visit.url, visit.version, self._timeout_s)
            except RequestError as error:
                self._failing[visit.url] = error
                continue
            if written is None:
                break  # the key has just changed, so the other nodes' answers are out of date too
            visits[index] = visit._replace(version=written)
        return [visit for visit in visits if visit.url not in self._failing]

    def _wait_for_round(self, due_s: float, connected: NodeUrl) -> Steps[None]:
        """Pause until the next round is due, or the node that is relied on turns out to be cut off."""
        must_poll = len(self._urls) > 1 and self._interval_s < CUT_OFF_NOTICE_S
        while must_poll and due_s - self._clock() > 1.5 * CUT_OFF_POLL_S:
            yield Pause(CUT_OFF_POLL_S)
            try:
                if (yield Send(connected, is_cut_off(), self._timeout_s)):
                    return
            except RequestError as error:
                self._failing[connected] = error
                return
        yield Pause(max(0, due_s - self._clock()), is_retry=self._has_failures)

    # -- other holders

    def _must_take_over(self, version: Version) -> bool:
        if version.body != self._calls.body or self._is_own(version):
            return False
        return (
            version.expires_ms is None or version.expires_ms / 1_000 < self._node_time_s() + self._ttl_s / 2
        )

    def _replacement_expiry_s(self, visits: Sequence[_Visit]) -> float:
        """Return a time just after another value expires, as it does if its holder has been killed."""
        others = [visit.version for visit in visits if visit.version.body not in (None, self._calls.body)]
        expires_ms = min((version.expires_ms or inf for version in others), default=inf)
        return max(expires_ms / 1_000 - self._node_clock_offset_s, self._clock()) + RETRY_S_MIN

    def _maintain_claims(self, visits: Sequence[_Visit]) -> Steps[None]:
        if not visits or self._own is None:
            return
        yield from self._claim_for_predecessor(visits[0].url, self._timeout_s)
        self._is_standby = self._own.timestamp < self._newest_timestamp or not any(
            self._is_own(visit.version) for visit in visits
        )
        if self._is_standby and self._clock() >= self._claim_due_s:
            version = self._own._replace(content_type=self._calls.content_type)
            for visit in visits:
                claim = Claim(version, self._node_time_s() + self._ttl_s)
                if (yield from self._file_claim(visit.url, claim, self._timeout_s)):
                    self._claim_due_s = self._clock() + self._ttl_s / 2

    def _claim_for_predecessor(self, url: NodeUrl, timeout_s: float) -> Steps[None]:
        """The value may have no holder at all, so this claim never lasts longer than the keeper's own TTL."""
        version = self._predecessor
        if version is not None and version.body is not None and version.expires_ms is not None:
            now_s = self._node_time_s()
            remaining_s = version.expires_ms / 1_000 - now_s
            next_round_s = remaining_s / RENEWALS_PER_TTL  # at the latest, whatever its holder's TTL
            if next_round_s <= self._ttl_s:
                until_s = now_s + min(next_round_s + LATE_ROUND_S, remaining_s, self._ttl_s)
                yield from self._file_claim(url, Claim(version, until_s), timeout_s)
        self._predecessor = None

    def _file_claim(self, url: NodeUrl, claim: Claim, timeout_s: float) -> Steps[bool]:
        call = self._claim_calls.claim(claim, self._node_time_s())
        try:
            yield Send(url, call, timeout_s)
        except RequestError as error:
            message = f"cannot write the map {self._calls.name}{MAP_SUFFIX}, which a handover needs: {error}"
            self._report("claim", message)
            return False
        self._report("claim", None)
        return True

    # -- nodes, clocks and timeouts

    def _node_time_s(self) -> float:
        return self._clock() + self._node_clock_offset_s

    def _update_urls(self) -> Steps[None]:
        """Follow the credentials file, and the distances of its nodes."""
        order = self._node_order
        order.refresh()
        has_own_node = any(url in self._held and url not in self._failing for url in order.own_urls)
        if not has_own_node:
            for pause_s in order.wait_for_nearest(order.urls):
                yield Pause(pause_s)
        self._urls = tuple(dict.fromkeys(order.urls))
        self._failing = {url: error for url, error in self._failing.items() if url in self._urls}

    @property
    def _has_failures(self) -> bool:
        return any(url not in self._node_order.local_guesses for url in self._failing)

    def _responsive_first(self) -> list[NodeUrl]:
        def rank(url: NodeUrl) -> tuple[float, ...]:
            turn = self._postponed.get(url, inf) if url in self._failing else -1
            return turn, url in self._passed_over

        return sorted(self._urls, key=rank)

    @property
    def _short_timeout_s(self) -> float:
        """Up to four silent nodes together delay a renewal by no more than a third of the TTL."""
        if len(self._urls) == 1:
            return self._long_timeout_s
        share_s = self._interval_s / min(len(self._urls), 4)
        return min(share_s, FAILOVER_TIMEOUT_S, self._full_timeout_s)

    @property
    def _long_timeout_s(self) -> float:
        return min(max(self._interval_s, 1.0), TIMEOUT_S_MAX, self._full_timeout_s)

    def _adapt_timeout(self, visits: Sequence[_Visit], round_s: float) -> None:
        """Wait longer if no node has responded in time, because all of them may merely be slow."""
        if not visits and any(isinstance(error, TimedOut) for error in self._failing.values()):
            self._timeout_s = min(2 * self._timeout_s, self._long_timeout_s)
        elif visits and round_s < self._short_timeout_s:
            self._timeout_s = self._short_timeout_s

    # -- warnings

    def _report_round(self, visits: Sequence[_Visit]) -> None:
        if not visits:
            self._report("outage", f"cannot renew it, and keeps trying: {self._describe_failures()}")
            self._reported.update(self._failing)
            return
        if "outage" in self._reported:
            self._reported.remove("outage")
            self._say(f"renewals have resumed at {visits[0].url.redacted}")
        self._report_failures()
        for visit in visits:
            message = f"{visit.url.redacted} is cut off from the majority, so it also tries the other nodes"
            self._report((visit.url, "cut-off"), message if visit.is_cut_off else None)
        message = "another client has replaced the value; it is written again once the key is gone"
        self._report("replaced", message if self.is_replaced else None)

    def _report_failures(self) -> None:
        for url in self._urls:
            is_failing = url in self._failing and url not in self._node_order.local_guesses
            self._report(url, f"using another node: {self._describe_failure(url)}" if is_failing else None)

    def _report(self, topic: object, message: str | None) -> None:
        """Warn once for as long as a condition lasts. None means that it is over."""
        if message is None:
            self._reported.discard(topic)
        elif topic not in self._reported:
            self._reported.add(topic)
            self._say(message)

    def _say(self, message: str) -> None:
        self._warn(f"keep-alive of {self._calls.name}: {message}")

    def _describe_failures(self) -> str:
        return "; ".join(map(self._describe_failure, self._failing))

    def _describe_failure(self, url: NodeUrl) -> str:
        text = str(self._failing[url])
        return text if url.redacted in text else f"{url.redacted}: {text}"


def _is_temporary(error: RequestError) -> bool:
    """Whether a node has responded, but cannot accept writes at the moment."""
    return isinstance(error, RejectedError) and (error.status >= 500 or error.status in (408, 429))
