"""Membership under churn: a five-node cluster whose oldest node is replaced repeatedly.

Each new node has a new name, a new address and an empty disk. It writes one key and deletes an older one. No
node lives as long as ``forget_after_ms``, and no operator intervenes. In the first half of every hundred
replacements, some nodes crash instead of leaving, provided that a majority of members stays up. One client
watches all keys, and uses its token to resume on other nodes.
"""

from collections import Counter
from dataclasses import dataclass, field
from itertools import count

from kvgossip.config import Tuning
from kvgossip.model.ids import Key, Kind, make_key
from kvgossip.model.tokens.watch_token import decode_token
from kvgossip.replica.interface.effects import Event
from kvgossip.replica.interface.status import MemberStatus
from kvgossip.replica.watches.resume import RESET_TOKEN_UNKNOWN
from kvgossip.replica.watches.target import WatchTarget
from tests.convergence import Convergence, Roots
from tests.simulation.experiments.harness import Harness
from tests.simulation.world.checker import Checker
from tests.simulation.world.node import SimNode

NODE_COUNT = 5
KEPT_KEYS = 10
STEP_MS = 2_500
"""The time between two replacements."""
TUNING = Tuning(forget_after_ms=8 * STEP_MS, frontier_interval_ms=6_000)
SETTLE_MS_MAX = 180_000
_ALL = WatchTarget((Key(bytes([Kind.KV])),))


@dataclass(slots=True)
class ChurnReport:
    """The results of a run. Peaks are taken over all running nodes and all replacements."""

    crashed: set[str] = field(default_factory=set)
    members_peak: int = 0
    """The size of the largest member list, including departed members."""
    tombstones_peak: int = 0
    token_chars_peak: int = 0
    events: Counter[str] = field(default_factory=Counter)
    declared_down: set[str] = field(default_factory=set)
    is_settled: bool | Convergence = False
    """True if in the end all nodes list only each other, hold the same data, and have no tombstones."""
    keys: set[Key] = field(default_factory=set)
    """The final keys of the oldest node."""
    watched_keys: set[Key] = field(default_factory=set)
    """The final keys of the watch client."""


def key_of(number: int) -> Key:
    """Return the key that is written during replacement ``number``."""
    return make_key(Kind.KV, b"key%d" % number)


class Churn:
    """A churn simulation, fully determined by its seed."""

    def __init__(self, seed: int) -> None:
        self._harness = harness = Harness(NODE_COUNT, seed, TUNING)
        self._report = ChurnReport()
        self._running = list(harness.nodes)
        self._numbers = count(NODE_COUNT)
        self._token = ""
        harness.cluster.checkers.append(_EventCounter(harness, self._report))

    def run(self, replacements: int) -> ChurnReport:
        report = self._report
        for number in range(replacements):
            self._replace(number)
            for node in self._running:
                report.members_peak = max(report.members_peak, len(self._members(node)))
                report.tombstones_peak = max(
                    report.tombstones_peak, node.running.gc_coordinator.status().tombstone_count
                )
            self._harness.cluster.check_components()
            self._watch()
        is_settled = self._harness.wait(self._is_settled, SETTLE_MS_MAX, step_ms=1_000) is not None
        report.is_settled = Convergence(is_settled, self._roots().explain)
        self._watch()
        rows = self._running[0].running.rows.scan(Key(b""), None, rows_max=replacements, bytes_max=1 << 30)
        report.keys = {key for key, _, _ in rows}
        return report

    def _replace(self, number: int) -> None:
        harness = self._harness
        new = harness.add_node(next(self._numbers), [node.address for node in self._running[-2:]])
        harness.cluster.start(new)
        self._running.append(new)
        is_ready = (
            harness.wait(lambda: new.is_started and not new.is_bootstrapping, SETTLE_MS_MAX) is not None
        )
        assert is_ready, f"{new.name} does not become ready"
        harness.write(new, key_of(number)[1:].decode())
        if number >= KEPT_KEYS:
            harness.cluster.requests.write(new, key_of(number - KEPT_KEYS), None, None, lambda _: None)
        harness.run(STEP_MS // 2)
        old = self._running.pop(0)
        if number % 100 < 50 and harness.rng.random() < 0.5 and self._may_crash():
            self._report.crashed.add(old.name)
        else:
            results: list[object] = []
            harness.cluster.requests.leave(old, results.append)
            harness.wait(lambda: bool(results), SETTLE_MS_MAX)
        harness.cluster.crash(old, is_power_loss=False)
        harness.run(STEP_MS // 2)

    def _may_crash(self) -> bool:
        """True if the majority holds after one more crash."""
        listed = {status.member.name for status in self._members(self._running[0])}
        return len(listed & self._report.crashed) + 1 < NODE_COUNT

    def _members(self, node: SimNode) -> list[MemberStatus]:
        return node.running.members(node.now(self._harness.scheduler.now_us))

    def _watch(self) -> None:
        """Make one long poll on the node of median age, which differs on each call."""
        node, report = self._running[NODE_COUNT // 2], self._report
        replica, now = node.running, node.now(self._harness.scheduler.now_us)
        token = (
            decode_token(node.secret, self._token, replica.watches.base_clocks.find) if self._token else None
        )
        reset_reason = RESET_TOKEN_UNKNOWN if self._token and token is None else ""
        watch = replica.watch(_ALL, lambda: None, token=token, reset_reason=reset_reason, now=now)
        while (step := watch.take(now)) is not None:
            if step.reset_reason:
                report.watched_keys.clear()
            for key, entry, *_ in step.changes:
                report.watched_keys.discard(key)
                if entry is not None and not entry.is_tombstone:
                    report.watched_keys.add(key)
            event_tokens, self._token = step.tokens(
                node.secret,
                replica.horizon_state.effective,
                self._token,
                replica.watches.base_clocks.checkpoints,
            )
            report.token_chars_peak = max(report.token_chars_peak, len(self._token), *map(len, event_tokens))
        replica.end_watch(watch)

    def _roots(self) -> Roots:
        return Roots((node.name, node.running) for node in self._running)

    def _is_settled(self) -> bool:
        return len(self._roots()) == 1 and all(
            [status.state for status in self._members(node)] == ["alive"] * NODE_COUNT
            and not node.running.gc_coordinator.status().tombstone_count
            for node in self._running
        )


class _EventCounter(Checker):
    """Counts the events that the nodes log."""

    def __init__(self, harness: Harness, report: ChurnReport) -> None:
        super().__init__(harness.cluster.history, harness.cluster.oracle)
        self._report = report

    def on_event(self, node: str, event: Event) -> None:
        self._report.events[event.name] += 1
        if event.name == "member-down":
            self._report.declared_down.add(str(event.fields["member"]))
