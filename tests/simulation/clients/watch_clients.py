"""Watch clients that build a local view from events, and resume on other nodes with their token.

A watcher polls at random intervals, so it is often several changes behind. When its node stops, it reconnects
to any running node with its last token. Some watchers also switch nodes at random. *Sticky* watchers stay
with their node as long as it runs, so only that node's events can correct their view.
"""

from collections.abc import Callable
from dataclasses import dataclass, field
from functools import partial
from random import Random

from kvgossip.errors import CorruptRowError
from kvgossip.lab.sim.scheduler import MS, SECOND
from kvgossip.model.cluster_identity import ClusterSecret
from kvgossip.model.ids import Key, Kind
from kvgossip.model.tokens.watch_token import decode_token, encode_token
from kvgossip.replica.interface.effects import Now
from kvgossip.replica.replica import Replica
from kvgossip.replica.watches.cursor import Watch
from kvgossip.replica.watches.delivery import WatchStep
from kvgossip.replica.watches.resume import RESET_TOKEN_UNKNOWN
from kvgossip.replica.watches.target import WatchTarget
from tests.simulation.world.checker import WatchedEntry
from tests.simulation.world.cluster import Cluster
from tests.simulation.world.history import is_non_register
from tests.simulation.world.node import SimNode
from tests.simulation.world.registers import as_register

TARGETS = (
    WatchTarget((Key(bytes([Kind.KV])),)),
    WatchTarget((Key(bytes([Kind.MV])),)),
    WatchTarget((Key(b"\1k1"), Key(b"\1k3"))),
    WatchTarget((Key(b"\2k2"),), is_key=True),
)
"""All ``kv`` keys, all ``mv`` keys, two ``kv`` prefixes, and one ``mv`` key. The first byte is the kind."""
PAUSE_MS = 300
COMPARE_PROBABILITY = 0.2
"""The probability that a caught-up watcher compares its view with its node's data."""
STICKY_PROBABILITY = 0.5
DISCONNECT_PROBABILITY = 0.05
"""The probability that a connection breaks in the middle of a batch of events."""
OFFLINE_PROBABILITY = 0.01
"""The probability that a watcher goes offline, possibly until tombstones have been collected."""
OFFLINE_US_MAX = 150 * SECOND
MOVE_PROBABILITY = 0.04


@dataclass(slots=True, eq=False)
class _Watcher:
    name: str
    target: WatchTarget
    rng: Random
    is_sticky: bool
    node: SimNode | None = None
    start_count: int = 0
    """The node's start count when the connection was opened."""
    watch: Watch | None = None
    token: str = ""
    received: dict[Key, WatchedEntry] = field(default_factory=dict)
    is_disconnected: bool = False
    """True if the connection broke although the node is still running."""
    offline_until_us: int = 0
    is_caught_up: bool = False
    """True if no events were pending after the last step that it read."""
    must_read: bool = False
    """True if the node's data may have changed since that step, so that ``is_caught_up`` is outdated."""

    def leaves_by_chance(self, probability: float) -> bool:
        return not self.is_sticky and self.rng.random() < probability


class WatchClients:
    def __init__(
        self, cluster: Cluster, secret: ClusterSecret, make_rng: Callable[[str], Random], count: int
    ) -> None:
        self._cluster = cluster
        self._secret = secret
        self._watchers = []
        for i in range(count):
            rng = make_rng(f"watcher {i}")
            self._watchers.append(
                _Watcher(f"watcher {i}", TARGETS[i % len(TARGETS)], rng, rng.random() < STICKY_PROBABILITY)
            )

    def start(self) -> None:
        for watcher in self._watchers:
            self._schedule_next(watcher)

    def pin_to_nodes(self) -> None:
        """Stop random node switches, and require another poll before a watcher counts as caught up."""
        for watcher in self._watchers:
            watcher.is_sticky = watcher.must_read = True

    @property
    def are_caught_up(self) -> bool:
        return all(w.is_caught_up and not w.must_read and self._is_connected(w) for w in self._watchers)

    def views(self) -> list[tuple[str, WatchTarget, dict[Key, WatchedEntry], int]]:
        """Return each watcher's name, target and view, and the wall-clock time of its node."""
        return [
            (watcher.name, watcher.target, watcher.received, self._cluster.requests.wall_ms(watcher.node))
            for watcher in self._watchers
            if watcher.node is not None
        ]

    def _schedule_next(self, watcher: _Watcher) -> None:
        pause_us = int(watcher.rng.expovariate(1 / PAUSE_MS) * MS)
        self._cluster.scheduler.after(pause_us, partial(self._poll, watcher))

    def _poll(self, watcher: _Watcher) -> None:
        now_us = self._cluster.scheduler.now_us
        if watcher.leaves_by_chance(OFFLINE_PROBABILITY):
            watcher.is_disconnected = True
            watcher.offline_until_us = now_us + watcher.rng.randrange(OFFLINE_US_MAX)
        # ``pin_to_nodes`` also ends a watcher's time offline.
        if not watcher.is_sticky and now_us < watcher.offline_until_us:
            self._schedule_next(watcher)
            return
        if not self._is_connected(watcher) or watcher.leaves_by_chance(MOVE_PROBABILITY):
            self._connect(watcher)
        if watcher.node is not None and not watcher.node.is_frozen:
            self._read(watcher, watcher.node, steps_max=watcher.rng.choice((1, 3, 100)))
        self._schedule_next(watcher)

    def _is_connected(self, watcher: _Watcher) -> bool:
        return self._is_up(watcher) and not watcher.is_disconnected

    def _is_up(self, watcher: _Watcher) -> bool:
        """Return True if the watcher's node has been running since the watcher connected."""
        node = watcher.node
        return node is not None and node.is_up and node.start_count == watcher.start_count

    def _connect(self, watcher: _Watcher) -> None:
        old, watch = watcher.node, watcher.watch
        if old is not None and watch is not None and self._is_up(watcher):
            self._cluster.feed(old, lambda replica, now: replica.end_watch(watch))
        watcher.node = watcher.watch = None
        watcher.is_caught_up = watcher.is_disconnected = False
        nodes = self._cluster.responsive_nodes()
        if nodes:
            node = watcher.rng.choice(nodes)
            watcher.node, watcher.start_count = node, node.start_count
            self._cluster.log(node, f"{watcher.name} comes")
            self._cluster.feed(node, partial(self._open_watch, watcher))

    def _open_watch(self, watcher: _Watcher, replica: Replica, now: Now) -> None:
        position, reset_reason = None, ""
        if not watcher.token:
            watcher.received.clear()
        else:
            position = decode_token(self._secret, watcher.token, replica.watches.base_clocks.find)
            reset_reason = RESET_TOKEN_UNKNOWN if position is None else ""
        watcher.watch = replica.watch(
            watcher.target, _ignore, token=position, reset_reason=reset_reason, now=now
        )

    def _read(self, watcher: _Watcher, node: SimNode, *, steps_max: int) -> None:
        assert watcher.watch is not None
        now = node.now(self._cluster.scheduler.now_us)
        watcher.must_read = False
        for _ in range(steps_max):
            try:
                step = watcher.watch.take(now)
            except CorruptRowError:  # the node ends the connection
                watcher.is_disconnected = True
                return
            if step is None:
                if watcher.rng.random() < COMPARE_PROBABILITY:
                    self._compare(watcher, node.running)
                return
            self._receive_step(watcher, step, node.running, now)
            if watcher.is_disconnected:
                return

    def _receive_step(self, watcher: _Watcher, step: WatchStep, replica: Replica, now: Now) -> None:
        """Apply a batch of events, or only its first part if the connection breaks."""
        previous_token = "" if step.reset_reason else watcher.token
        token_after_change, resume_token = step.tokens(
            self._secret,
            replica.horizon_state.effective,
            previous_token,
            replica.watches.base_clocks.checkpoints,
        )
        if step.changes and watcher.leaves_by_chance(DISCONNECT_PROBABILITY):
            received_count = watcher.rng.randrange(1, len(step.changes) + 1)
            step = step._replace(changes=step.changes[:received_count], is_caught_up=False)
            resume_token = token_after_change[received_count - 1]
            watcher.is_disconnected = True
        self._apply_step(watcher, step, replica.wall_clock.wall_ms(now))
        watcher.token = resume_token

    def _compare(self, watcher: _Watcher, replica: Replica) -> None:
        """Refresh the token of a caught-up watcher, and check its view against its node's data."""
        assert watcher.watch is not None
        position = watcher.watch.current_token()
        if position is None:
            return
        watcher.token = encode_token(
            self._secret, position, replica.horizon_state.effective, replica.watches.base_clocks.checkpoints
        )
        received = {key: found.entry for key, found in watcher.received.items()}
        found = [
            (key, replica.rows.get(key))
            for key in self._cluster.history.all_keys()
            if watcher.target.matches(key)
        ]
        rows = {key: as_register(entry) for key, entry in found if entry is not None}
        for checker in self._cluster.checkers:
            checker.on_watch_caught_up(watcher.name, received, rows)

    def _apply_step(self, watcher: _Watcher, step: WatchStep, wall_ms: int) -> None:
        if step.reset_reason:
            self._cluster.trace.record(
                self._cluster.scheduler.now_us, watcher.name, f"begins anew: {step.reset_reason}"
            )
            watcher.received.clear()
        for change in step.changes:
            before = watcher.received.pop(change.key, None)
            if change.entry is None or is_non_register(change.key):
                continue
            entry = as_register(change.entry)
            watcher.received[change.key] = WatchedEntry(entry, entry.live(wall_ms))
            for checker in self._cluster.checkers:
                checker.on_watch_event(
                    watcher.name, change.key, None if before is None else before.entry, entry
                )
        watcher.is_caught_up = step.is_caught_up


def _ignore() -> None:
    """Ignore a wake-up, because watchers poll on their own schedule."""
