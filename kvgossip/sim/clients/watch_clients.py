"""Clients that follow changes. Each holds what it was shown, and moves between nodes with its token.

A watcher reads when it likes, so often several changes later. It loses its connection when its node stops.
Then it goes on at any node that runs, with the last token that it was given. Some also leave for no reason.
The others stay with their node whatever befalls that, so nothing but its events can put right what they hold.
"""

from collections.abc import Callable
from dataclasses import dataclass, field
from functools import partial
from random import Random

from kvgossip.errors import CorruptRowError
from kvgossip.model.cluster_secret import ClusterSecret
from kvgossip.model.ids import Key, Kind
from kvgossip.model.tokens.watch_token import decode_token, encode_token
from kvgossip.node.interface.effects import Now
from kvgossip.node.replica import Replica
from kvgossip.node.watches.cursor import UNKNOWN, Step, Target, Watch
from kvgossip.sim.world.checker import Held
from kvgossip.sim.world.cluster import Cluster
from kvgossip.sim.world.counter_operations import is_tallied
from kvgossip.sim.world.node import SimNode
from kvgossip.sim.world.registers import as_register
from kvgossip.sim.world.scheduler import MS, SECOND

TARGETS = (
    Target((Key(bytes([Kind.KV])),)),
    Target((Key(bytes([Kind.MV])),)),
    Target((Key(b"\1k1"), Key(b"\1k3"))),
    Target((Key(b"\2k2"),), is_key=True),
)
PAUSE_MS = 300
COMPARES = 0.2
"""How often a watcher that has nothing more to read compares what it holds with its node."""
STAYS = 0.5
"""How many watchers leave their node only if it stops."""
BREAKS = 0.05
"""How often a connection breaks within what is shown together."""
LEAVES = 0.01
"""How often a watcher goes away for a while, in which much may be deleted and forgotten."""
AWAY_US_MAX = 150 * SECOND
MOVES = 0.04
"""How often a watcher goes to another node for no reason."""


@dataclass(slots=True, eq=False)
class _Watcher:
    name: str
    target: Target
    rng: Random
    stays: bool
    """True if it leaves its node only if that stops."""
    node: SimNode | None = None
    start_count: int = 0
    """Of the node, when the connection began."""
    watch: Watch | None = None
    token: str = ""
    held: dict[Key, Held] = field(default_factory=dict)
    is_cut: bool = False
    """True if the connection broke for no reason of the node."""
    away_until_us: int = 0
    is_present: bool = False
    """True if the last step left nothing to show."""
    must_read: bool = False
    """True if its node may have changed since that step."""


class Watchers:
    """``count`` watchers of a run."""

    def __init__(
        self, cluster: Cluster, secret: ClusterSecret, make_rng: Callable[[str], Random], count: int
    ) -> None:
        self._cluster = cluster
        self._secret = secret
        self._watchers = []
        for i in range(count):
            rng = make_rng(f"watcher {i}")
            self._watchers.append(
                _Watcher(f"watcher {i}", TARGETS[i % len(TARGETS)], rng, rng.random() < STAYS)
            )

    def start(self) -> None:
        for watcher in self._watchers:
            self._pause(watcher)

    def stay(self) -> None:
        """From now on no watcher moves for no reason, and none has seen all before it reads again."""
        for watcher in self._watchers:
            watcher.stays = watcher.must_read = True

    @property
    def have_seen_all(self) -> bool:
        return all(w.is_present and not w.must_read and self._is_connected(w) for w in self._watchers)

    def held(self) -> list[tuple[str, Target, dict[Key, Held], int]]:
        """What each watcher holds, and the wall time of the node that has shown it."""
        return [
            (watcher.name, watcher.target, watcher.held, self._cluster.requests.wall_ms(watcher.node))
            for watcher in self._watchers
            if watcher.node is not None
        ]

    def _pause(self, watcher: _Watcher) -> None:
        pause_us = int(watcher.rng.expovariate(1 / PAUSE_MS) * MS)
        self._cluster.scheduler.after(pause_us, partial(self._look, watcher))

    def _look(self, watcher: _Watcher) -> None:
        now_us = self._cluster.scheduler.now_us
        if not watcher.stays and watcher.rng.random() < LEAVES:
            watcher.is_cut, watcher.away_until_us = True, now_us + watcher.rng.randrange(AWAY_US_MAX)
        if not watcher.stays and now_us < watcher.away_until_us:
            self._pause(watcher)
            return
        if not self._is_connected(watcher) or (not watcher.stays and watcher.rng.random() < MOVES):
            self._connect(watcher)
        if watcher.node is not None and not watcher.node.is_frozen:
            self._read(watcher, watcher.node, steps_max=watcher.rng.choice((1, 3, 100)))
        self._pause(watcher)

    def _is_connected(self, watcher: _Watcher) -> bool:
        return self._is_up(watcher) and not watcher.is_cut

    def _is_up(self, watcher: _Watcher) -> bool:
        """True if the start of its node goes on at which it came."""
        node = watcher.node
        return node is not None and node.is_up and node.start_count == watcher.start_count

    def _connect(self, watcher: _Watcher) -> None:
        old, watch = watcher.node, watcher.watch
        if old is not None and watch is not None and self._is_up(watcher):
            self._cluster.feed(old, lambda replica, now: replica.end_watch(watch))
        watcher.node = watcher.watch = None
        watcher.is_present = watcher.is_cut = False
        nodes = [node for node in self._cluster.up_nodes() if node.is_started and not node.is_frozen]
        if nodes:
            node = watcher.rng.choice(nodes)
            watcher.node, watcher.start_count = node, node.start_count
            self._cluster.note(node, f"{watcher.name} comes")
            self._cluster.feed(node, partial(self._begin, watcher))

    def _begin(self, watcher: _Watcher, replica: Replica, now: Now) -> None:
        seen, anew = None, ""
        if not watcher.token:
            watcher.held.clear()
        else:
            seen = decode_token(self._secret, watcher.token, replica.find_frontier)
            anew = UNKNOWN if seen is None else ""
        watcher.watch = replica.watch(watcher.target, _ignore, seen=seen, anew=anew, now=now)

    def _read(self, watcher: _Watcher, node: SimNode, *, steps_max: int) -> None:
        assert watcher.watch is not None
        now = node.now(self._cluster.scheduler.now_us)
        watcher.must_read = False
        for _ in range(steps_max):
            try:
                step = watcher.watch.take(now)
            except CorruptRowError:  # the node ends the connection
                watcher.is_cut = True
                return
            if step is None:
                if watcher.rng.random() < COMPARES:
                    self._compare(watcher, node.running)
                return
            last = "" if step.anew else watcher.token
            tokens, token = step.tokens(self._secret, node.running.frontier, last, node.running.checkpoints)
            if step.changes and not watcher.stays and watcher.rng.random() < BREAKS:
                count = watcher.rng.randrange(1, len(step.changes) + 1)
                step, token = step._replace(changes=step.changes[:count], is_present=False), tokens[count - 1]
                watcher.is_cut = True
            self._take(watcher, step, node.running.wall_ms(now))
            watcher.token = token
            if watcher.is_cut:
                return

    def _compare(self, watcher: _Watcher, replica: Replica) -> None:
        """A watcher that was shown everything holds what its node holds. It gets a new token now and then."""
        assert watcher.watch is not None
        seen = watcher.watch.mark()
        if seen is None:
            return
        watcher.token = encode_token(self._secret, seen, replica.frontier, replica.checkpoints)
        held = {key: found.entry for key, found in watcher.held.items()}
        found = [
            (key, replica.get(key)) for key in self._cluster.history.all_keys() if watcher.target.has(key)
        ]
        rows = {key: as_register(entry) for key, entry in found if entry is not None}
        for checker in self._cluster.checkers:
            checker.on_present(watcher.name, held, rows)

    def _take(self, watcher: _Watcher, step: Step, wall_ms: int) -> None:
        if step.anew:
            self._cluster.trace.note(
                self._cluster.scheduler.now_us, watcher.name, f"begins anew: {step.anew}"
            )
            watcher.held.clear()
        for change in step.changes:
            before = watcher.held.pop(change.key, None)
            if change.entry is None or is_tallied(change.key):
                continue
            entry = as_register(change.entry)
            watcher.held[change.key] = Held(entry, entry.live(wall_ms))
            for checker in self._cluster.checkers:
                checker.on_shown(watcher.name, change.key, before and before.entry, entry)
        watcher.is_present = step.is_present


def _ignore() -> None:
    """Watchers look again by themselves."""
