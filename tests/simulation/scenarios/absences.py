"""Scenarios of the partial GC rounds that leave out members. Each raises ``Violation``.

Times are seconds on the scenario's clock. A member is forgotten after 40, and a tombstone overdue after 46.
"""

from kvgossip.config import Tuning
from kvgossip.lab.sim.hosts import EPOCH_MS
from kvgossip.lab.sim.instant_cluster import InstantNode
from kvgossip.model.crdt.value import Value
from kvgossip.model.ids import Key, Kind, make_collection_key, make_element_key, make_key
from kvgossip.replica.writes.operations import Change, Increment, Touch, Write
from kvgossip.wire.codec import decode_frame, encode
from kvgossip.wire.messages import Hello, HorizonShare, MemberMessage, RumorPush
from tests.simulation.datatypes.cluster import ThreeNodeCluster
from tests.simulation.world.checker import Violation

TUNING = Tuning(
    forget_after_ms=40_000, frontier_interval_ms=3_000, expired_kept_ms=2_000, clock_drift_ms_max=500
)
START_MS = 20_000
OLD, YOUNG, KEY, LEASE, COUNTER = (
    make_key(Kind.KV, name) for name in (b"old", b"young", b"key", b"lease", b"counter")
)
SET, MAP = make_collection_key(Kind.SET, b"set"), make_collection_key(Kind.MAP, b"map")
MEMBER, FIELD = make_element_key(SET, b"member"), make_element_key(MAP, b"field")
TEXT = Value(b"text")


def only_overdue_garbage_goes(seed: int) -> None:
    """E never returns, and D leaves before E is forgotten. The leader's clock is fast."""
    cluster = _Absences(seed)
    a, _, _, d, e = cluster.roles
    a.skew_ms = 20_000
    cluster.at(0, away=[e])
    cluster.apply(a, Write(OLD, None), Write(MEMBER, Value(b"")), Touch(SET, _wall_ms(2)))
    cluster.at(15, away=[e])
    cluster.apply(a, Write(YOUNG, None))
    cluster.at(35, away=[d, e])
    cluster.at(59, away=[d, e])
    cluster.expect_held(YOUNG)
    cluster.expect_collected(OLD, MEMBER, SET)


def left_out_member_keeps_its_writes(seed: int) -> None:
    """D renews values that the others see expire. Its write of a deleted key loses as usual."""
    cluster = _Absences(seed)
    a, _, _, d, e = cluster.roles
    expires_ms = _wall_ms(40)
    cluster.apply(a, Write(LEASE, Value(b"text", "", expires_ms)), Increment(COUNTER, 5, expires_ms))
    cluster.apply(a, Write(FIELD, TEXT), Touch(MAP, expires_ms))
    cluster.at(0, away=[e])
    cluster.apply(a, Write(OLD, None))
    cluster.at(35, away=[d, e])
    cluster.apply(d, Touch(LEASE, 0), Touch(COUNTER, 0), Touch(MAP, 0), Write(KEY, TEXT))
    cluster.at(36, away=[d, e])
    cluster.apply(a, Write(KEY, TEXT), Write(KEY, None))  # no row has the first dot, so D gets it last
    cluster.at(60, away=[e])
    cluster.loses_gossip = True  # so that only anti-entropy can deliver what D has missed
    cluster.expect_collected(OLD, LEASE)
    cluster.expect_values({LEASE: "text", COUNTER: "5", FIELD: "text", KEY: None})


def horizon_precedes_late_writes(seed: int) -> None:
    """E delivers old writes while D is away. D then hears of the horizon, and gets E's delayed frames."""
    cluster = _Absences(seed)
    a, _, _, d, e = cluster.roles
    cluster.apply(a, Increment(COUNTER, 5), Write(MEMBER, Value(b"")), Touch(SET, _wall_ms(500)))
    cluster.apply(a, Write(FIELD, TEXT), Touch(MAP, _wall_ms(2)))
    cluster.at(0, away=[e])
    cluster.apply(
        e, Write(KEY, TEXT), Touch(MAP, 0), Write(COUNTER, None), Touch(SET, 0), Write(MEMBER, None)
    )
    cluster.at(6, away=[e])
    delayed = [frame for sender, _, frame in cluster.dropped if sender is e]
    cluster.apply(a, Write(KEY, None))
    cluster.at(28, away=[d, e])
    cluster.apply(d, Increment(COUNTER, 1), Write(MEMBER, Value(b"")))
    cluster.at(30, away=[d])
    cluster.at(60, away=[d])
    cluster.deliver_late(a, d, encode(HorizonShare(a.replica.horizon_state.effective.encode())))
    cluster.at(61, away=[d])
    for frame in delayed:
        cluster.deliver_late(e, d, frame)
    cluster.at(62, away=[])
    cluster.expect_values({KEY: None, FIELD: "text", COUNTER: "1", MEMBER: ""})


def flapping_member_revives_nothing(seed: int) -> None:
    """D is up between two absences, but does not deliver its write."""
    cluster = _Absences(seed)
    a, _, _, d, _ = cluster.roles
    cluster.at(0, away=[d])
    cluster.apply(d, Write(KEY, TEXT))
    cluster.at(1, away=[d])
    cluster.apply(a, Write(KEY, None))
    cluster.not_replicating = d
    cluster.at(20, away=[])
    cluster.at(45, away=[d])
    cluster.not_replicating = None
    cluster.at(75, away=[])
    cluster.expect_values({KEY: None})


def minority_collects_nothing(seed: int) -> None:
    cluster = _Absences(seed)
    a, _, *others = cluster.roles
    cluster.at(0, away=others)
    cluster.apply(a, Write(OLD, None))
    cluster.at(70, away=others)
    cluster.expect_held(OLD)


def short_partition_starts_no_round(seed: int) -> None:
    """The tombstone of an expired value has the timestamp of the write, and so looks overdue at once."""
    cluster = _Absences(seed)
    a, _, _, d, _ = cluster.roles
    cluster.apply(a, Write(LEASE, Value(b"text", "", _wall_ms(36))))
    cluster.at(35, away=[d])
    cluster.at(55, away=[d])
    cluster.expect_held(LEASE)


def late_tombstone_is_collected(seed: int) -> None:
    """E returns with a tombstone below the horizon's timestamp. No rounds run while it cannot go."""
    cluster = _Absences(seed)
    a, _, c, d, e = cluster.roles
    cluster.at(0, away=[e])
    cluster.apply(e, Write(KEY, None))
    cluster.at(2, away=[e])
    cluster.apply(a, Write(OLD, None))
    cluster.at(42, away=[c, e])
    cluster.apply(a, Write(YOUNG, None))
    cluster.at(59, away=[c, d, e])
    cluster.at(60, away=[d, e])
    cluster.at(62, away=[d])
    cluster.expect_collected(OLD)
    cluster.at(76, away=[d])
    cluster.apply(a, Write(YOUNG, TEXT))
    horizon = a.replica.horizon_state.effective
    cluster.at(84, away=[c, d])
    cluster.expect_held(KEY)
    if a.replica.horizon_state.effective != horizon:
        raise Violation("RoundsMakeProgress", "a round ran although it could collect nothing")
    cluster.at(85, away=[c])
    cluster.at(105, away=[c])
    cluster.expect_collected(KEY)


def failure_does_not_stall_round(seed: int) -> None:
    """C fails just before a round that counts on it."""
    cluster = _Absences(seed)
    _, b, c, d, e = cluster.roles
    cluster.add_node(joins=True)  # for a majority without C and D
    cluster.at(0, away=[e])
    cluster.at(10, away=[e])
    cluster.apply(b, Write(OLD, None))
    cluster.at(35, away=[d, e])
    cluster.at(55.9, away=[c, d, e])
    cluster.at(62, away=[c, d, e])
    cluster.expect_collected(OLD)


def brief_returns_do_not_block_gc(seed: int) -> None:
    """D and E take turns to return, each just long enough to sync, so neither is ever forgotten."""
    cluster = _Absences(seed)
    a, _, _, d, e = cluster.roles
    cluster.at(0, away=[d, e])
    cluster.apply(a, Write(OLD, None))
    for turn in range(1, 9):
        cluster.at(15 * turn, away=[d if turn % 2 else e])
        cluster.at(15 * turn + 4, away=[d, e])
    cluster.expect_collected(OLD)


def _wall_ms(time_s: int) -> int:
    return EPOCH_MS + START_MS + time_s * 1_000


class _Absences(ThreeNodeCluster):
    """Five nodes with the ``roles`` A to E. D has the lowest replica ID, and A leads in its absence."""

    def __init__(self, seed: int) -> None:
        self._away: list[InstantNode] = []
        self.loses_gossip = False
        self.not_replicating: InstantNode | None = None
        """A node that exchanges only handshakes and membership messages."""
        super().__init__(seed, skews_ms=(0,) * 5, tuning=TUNING)
        d, a, c, e, b = sorted(self.nodes, key=lambda node: node.replica.status().replica)
        self.roles = a, b, c, d, e

    def at(self, time_s: float, *, away: list[InstantNode]) -> None:
        """Run until ``time_s``. From then on, each node of ``away`` is cut off from all others."""
        self.advance(START_MS + round(time_s * 1_000) - self.now_ms)
        self._away = away
        self._connected = {pair for pair in self._connected if set(pair).isdisjoint(away)}

    def apply(self, node: InstantNode, *changes: Change) -> None:
        for change in changes:
            self.change(node, change)

    def should_deliver(self, sender: InstantNode, to: InstantNode, frame: bytes) -> bool:
        if sender in self._away or to in self._away:
            self.dropped.append((sender, to, frame))
            return False
        if self.loses_gossip and isinstance(decode_frame(frame)[0], RumorPush):
            return False
        is_limited = self.not_replicating in (sender, to)
        return not is_limited or isinstance(decode_frame(frame)[0], Hello | MemberMessage)

    def expect_collected(self, *keys: Key) -> None:
        if left := [key for key in keys if self.roles[0].store.get(key) is not None]:
            raise Violation("SpaceComesBack", f"{left} are overdue, but still stored")

    def expect_held(self, key: Key) -> None:
        if self.roles[0].store.get(key) is None:
            raise Violation("TombstonesWait", f"{key!r} was collected too early")

    def expect_values(self, expected: dict[Key, str | None]) -> None:
        """Let the connected nodes converge, and read from each."""
        self.advance(15_000)
        for node in self.nodes:
            values = {key: self.read_text(node, key) for key in expected}
            if node not in self._away and values != expected:
                raise Violation("AbsenceIsHarmless", f"{node.address} shows {values}, not {expected}")
