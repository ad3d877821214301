"""Scripted races in which a node that is behind a GC horizon could revive a deleted value.

``missed_horizons`` meets most of them only in few seeds. Here, every message that replicates data or a
horizon is delayed until the script delivers it. ``HorizonsCoverDeletes`` judges each commit, and raises
``Violation``.
"""

from collections.abc import Callable
from functools import partial
from itertools import permutations

from kvgossip.config import Tuning
from kvgossip.lab.sim.hosts import EPOCH_MS, SYNC_US
from kvgossip.lab.sim.scheduler import MS, Action
from kvgossip.model.crdt.value import Value
from kvgossip.model.ids import Address, Key, Kind, make_key
from kvgossip.replica.writes.operations import Change, Touch, Write
from kvgossip.wire import messages
from kvgossip.wire.codec import decode, encode
from tests.simulation.experiments.harness import Harness
from tests.simulation.scenarios.faults import HOUR_MS
from tests.simulation.scenarios.replication import LARGE_BYTES
from tests.simulation.scenarios.script import WAIT_MS_MAX, Script
from tests.simulation.world.checker import Violation
from tests.simulation.world.node import SimNode

TUNING = Tuning(
    own_fanout=32,
    frontier_interval_ms=1_000,
    exchange_interval_ms=500,
    exchange_timeout_ms=100,
    exchange_tries_max=2,
)
COMMIT_MS = 20
ATTEMPT_MS = 5_000
"""How long the script waits for an exchange that a correct node declines."""
SLOW_SYNC_US = (2_000 * MS, 2_001 * MS)

_DELAYED = messages.RumorPush | messages.ExchangeMessage | messages.GcMessage | messages.Chunk
_REQUESTS = (messages.ExchangeOpen, messages.Compare, messages.Fetch, messages.Give, messages.ClockShare)
_RESPONSES = (
    messages.ExchangeOpened,
    messages.Compared,
    messages.Fetched,
    messages.Given,
    messages.ClockShared,
)


# -- the deleted value arrives after the comparison, but before the clock that covers its delete


def rumor_overtakes_clock(seed: int) -> None:
    race = _Race(seed, 2)
    collector, node = race.nodes
    rumor = race.write_unseen(collector, node)
    race.delete_alone(collector)
    race.tell_horizon(collector, node)
    race.overtake_clock(node, collector, rumor)


def rumor_overtakes_initiators_clock(seed: int) -> None:
    """Both nodes have collected a delete on their own, so the responder is behind too."""
    race = _Race(seed, 2)
    rumors = {writer: race.write_unseen(writer, other) for writer, other in permutations(race.nodes)}
    initiator, responder = race.delete_alone(*race.nodes)
    race.tell_horizon(responder, initiator)
    race.tell_horizon(initiator, responder)
    clock = race.exchange_until(initiator, responder, messages.ClockShare)
    race.finish(rumors[initiator], clock)


def stale_push_overtakes_clock(seed: int) -> None:
    """The node that pushes the value knows that it is behind."""
    race, collector, holder, node = _with_holder(seed)
    race.tell_horizon(collector, node, holder)
    race.overtake_clock(node, collector, race.exchange_until(holder, node, messages.Give))


def unaware_push_overtakes_clock(seed: int) -> None:
    """The node that pushes the value has not heard of the horizon."""
    race, collector, holder, node = _with_holder(seed)
    race.tell_horizon(collector, node)
    race.overtake_clock(node, collector, race.try_exchange_until(holder, node, messages.Give))


def early_push_overtakes_clock(seed: int) -> None:
    """The value is pushed in an exchange that began before either node had heard of the horizon."""
    race, collector, holder, node = _with_holder(seed)
    push = race.exchange_until(holder, node, messages.Give)
    race.tell_horizon(collector, node)
    race.overtake_clock(node, collector, push)


def large_push_overtakes_clock(seed: int) -> None:
    """The node hears of the horizon while it fetches a large value that was offered in an exchange."""
    race, collector, holder, node = _with_holder(seed, size=LARGE_BYTES)
    race.exchange_until(holder, node, messages.Give)()
    race.tell_horizon(collector, node)
    race.overtake_clock(node, collector, partial(race.send_chunks, holder, node))


# -- the deleted value is on its way to a slow disk, so the comparison misses it


def horizon_arrives_during_commit(seed: int) -> None:
    _exchange_during_commit(seed, knows_horizon=False)


def exchange_opens_during_commit(seed: int) -> None:
    _exchange_during_commit(seed, knows_horizon=True)


def _exchange_during_commit(seed: int, *, knows_horizon: bool) -> None:
    race = _Race(seed, 2)
    collector, node = race.nodes
    rumor = race.write_unseen(collector, node)
    race.delete_alone(collector)
    if knows_horizon:
        race.tell_horizon(collector, node)
    node.disk.sync_us = SLOW_SYNC_US
    rumor()
    race.harness.run(COMMIT_MS)
    node.disk.sync_us = SYNC_US
    race.tell_horizon(collector, node)
    race.finish(race.exchange_until(node, collector, messages.ClockShared))


# -- two nodes have collected different deletes


def responder_misses_combined_horizon(seed: int) -> None:
    """The initiator has combined both horizons, but its announcement of the result is lost."""
    race = _Race(seed, 2)
    for writer in race.nodes:
        race.put(writer)
    initiator, responder = race.delete_alone(*race.nodes)
    race.tell_horizon(responder, initiator)
    race.finish(race.try_exchange_until(initiator, responder, messages.ClockShare))


def horizon_replaces_applied_one(seed: int) -> None:
    """A third node hears of the later horizon just after it has adopted the clock of the earlier one."""
    race = _Race(seed, 3)
    node, *collectors = race.nodes
    for collector in collectors:
        race.put(collector)
    earlier, later = race.delete_alone(*collectors)
    race.tell_horizon(earlier, node)
    race.exchange_until(node, earlier, messages.ClockShared)()
    race.tell_horizon(later, node)
    race.finish()


def half_caught_up_node_fetches(seed: int) -> None:
    """A third node adopts the clock of one, and then fetches from the other what the first has deleted."""
    race = _Race(seed, 3)
    node, first, holder = race.nodes
    race.write_unseen(first, holder)()
    race.put(holder)
    race.combine_horizons(first, holder)
    race.exchange_until(node, first, messages.ClockShared)()
    race.harness.run(COMMIT_MS)
    race.finish(race.exchange_until(node, holder, messages.ClockShared))


def tombstone_precedes_its_value(seed: int) -> None:
    """A node that has only the tombstone pushes it to one that has applied the delete, but is behind too."""
    race = _Race(seed, 4)
    node, peer, first, second = race.nodes
    value = race.write_unseen(first, node)
    race.put(second)
    race.submit(first, Write(race.key_of(first), None))
    race.take(first, node, messages.RumorPush)()
    race.combine_horizons(first, second)
    race.exchange_until(peer, first, messages.ClockShared)()
    race.harness.run(COMMIT_MS)
    race.finish(race.exchange_until(node, peer, messages.Given), value)


# -- a row changes while the verdict that it was deleted is on its way


def sibling_precedes_verdict(seed: int) -> None:
    _change_before_verdict(seed, Kind.MV, lambda key: Write(key, Value(b"new")))


def ttl_precedes_verdict(seed: int) -> None:
    _change_before_verdict(seed, Kind.KV, lambda key: Touch(key, EPOCH_MS + HOUR_MS))


def rewrite_precedes_push(seed: int) -> None:
    """The collector gets a new value after the comparison, so the pushed one seems merely overwritten."""
    race = _Race(seed, 2)
    collector, holder = race.nodes
    race.write_unseen(collector, holder)()
    race.delete_alone(collector)
    race.tell_horizon(collector, holder)
    push = race.exchange_until(holder, collector, messages.Give)
    race.put(collector)
    push()
    race.finish(race.exchange_until(holder, collector, messages.ClockShared))


def _change_before_verdict(seed: int, kind: Kind, make_change: Callable[[Key], Change]) -> None:
    race = _Race(seed, 2, kind)
    collector, holder = race.nodes
    race.write_unseen(collector, holder)()
    race.delete_alone(collector)
    race.tell_horizon(collector, holder)
    verdict = race.exchange_until(holder, collector, messages.Given)
    race.submit(holder, make_change(race.key_of(collector)))
    race.finish(verdict)


def _with_holder(seed: int, size: int = 1) -> tuple[_Race, SimNode, SimNode, SimNode]:
    """Return a race, a node that has collected a delete, one with the deleted value, and one with neither."""
    race = _Race(seed, 3)
    collector, holder, node = race.nodes
    race.put(collector, size)
    race.take(collector, holder, messages.RumorPush)()
    race.send_chunks(collector, holder)
    race.wait("the value is replicated", lambda: race.harness.has_key(holder, race.key_of(collector)))
    race.delete_alone(collector)
    return race, collector, holder, node


class _Race(Script):
    """Each node writes at most one key. Methods that return an action leave a message for it to deliver."""

    def __init__(self, seed: int, node_count: int, kind: Kind = Kind.KV) -> None:
        super().__init__(Harness(node_count, seed, TUNING, warmup_ms=1_000))
        self.nodes = self.harness.rng.sample(self.harness.nodes, node_count)
        self._kind = kind
        self._passing: set[tuple[Address, Address, type]] = set()
        self._delayed: list[tuple[Address, Address, messages.Message]] = []
        self.harness.network.intercept = self._delay

    def key_of(self, node: SimNode) -> Key:
        return make_key(self._kind, node.name.encode())

    def submit(self, node: SimNode, change: Change) -> None:
        self.harness.cluster.requests.change(node, change, lambda _: None)
        self.harness.run(COMMIT_MS)

    def put(self, node: SimNode, size: int = 1) -> None:
        self.submit(node, Write(self.key_of(node), Value(bytes(size))))

    def write_unseen(self, writer: SimNode, peer: SimNode) -> Action:
        """Write a key. The result delivers its rumor to ``peer``."""
        self.put(writer)
        return self.take(writer, peer, messages.RumorPush)

    def delete_alone(self, *collectors: SimNode) -> list[SimNode]:
        """Have each node forget all others, collect the delete of its key, and return to the cluster.

        Returns the nodes in the order of their horizons.
        """
        harness = self.harness
        heals = [harness.partition([a], [b for b in self.nodes if b is not a]) for a in collectors]
        for node in collectors:
            for other in self.nodes:
                if other is not node:
                    self.forget(node, absent=other)
            if (entry := node.running.rows.get(self.key_of(node))) is not None and not entry.is_tombstone:
                self.submit(node, Write(self.key_of(node), None))
            self.wait("the tombstone is collected", partial(self._has_collected, node))
        for heal in heals:
            heal()
        for node, other in permutations(self.nodes, 2):
            harness.cluster.join_clusters(node, other.address)
        self.wait("the nodes have met again", harness.all_alive)
        return sorted(collectors, key=lambda node: node.running.horizon_state.effective.id)

    def combine_horizons(self, *collectors: SimNode) -> None:
        """Let two nodes collect on their own, and put all nodes behind the union of their horizons."""
        earlier, later = self.delete_alone(*collectors)
        self.tell_horizon(later, earlier)
        self.tell_horizon(earlier, *(node for node in self.nodes if node is not earlier))

    def tell_horizon(self, sender: SimNode, *nodes: SimNode) -> None:
        """Deliver the announcement of the sender's latest horizon."""
        cluster = self.harness.cluster
        share = encode(messages.HorizonShare(cluster.oracle.disks[sender.name].latest_horizon.encode()))
        for node in nodes:
            cluster.deliver(sender.address, node.address, share)
        self.harness.run(COMMIT_MS)
        if not all(node.running.gc_coordinator.status().is_behind for node in nodes):
            raise Violation("Shape", f"the horizon of {sender.name} leaves a node up to date")

    def exchange_until(self, initiator: SimNode, responder: SimNode, kind: type) -> Action:
        """Let an exchange run until a message of this kind is sent."""
        delivery = self._run_exchange(initiator, responder, kind, WAIT_MS_MAX)
        if delivery is None:
            raise Violation("Shape", f"no exchange of {initiator.name} got as far as a {kind.__name__}")
        return delivery

    def try_exchange_until(self, initiator: SimNode, responder: SimNode, kind: type) -> Action:
        """Likewise for an exchange that the responder should decline. If it does, the result does nothing."""
        return self._run_exchange(initiator, responder, kind, ATTEMPT_MS) or (lambda: None)

    def overtake_clock(self, initiator: SimNode, responder: SimNode, deliver_value: Action) -> None:
        self.finish(deliver_value, self.exchange_until(initiator, responder, messages.ClockShared))

    def take(self, source: SimNode, target: SimNode, kind: type) -> Action:
        """Take the last such message that was delayed."""
        self.wait(f"{source.name} sends a {kind.__name__}", lambda: self._find(source, target, kind))
        delivery = self._find(source, target, kind)[-1]
        self._delayed = [each for each in self._delayed if each[:2] != (source.address, target.address)]
        return delivery

    def send_chunks(self, source: SimNode, target: SimNode) -> None:
        """Let the transfer of a large value complete."""
        self._passing.add((source.address, target.address, messages.Chunk))
        for deliver in self._find(source, target, messages.Chunk):
            deliver()
        self.harness.run(COMMIT_MS)

    def finish(self, *deliveries: Action) -> None:
        """Make these deliveries in order, and then let all nodes catch up without any delay."""
        for deliver in deliveries:
            deliver()
            self.harness.run(COMMIT_MS)
        self.harness.network.intercept = None
        self.wait("all nodes have caught up", self._have_caught_up, "Convergence")
        self.harness.run_and_check(COMMIT_MS)

    def _run_exchange(
        self, initiator: SimNode, responder: SimNode, kind: type, limit_ms: int
    ) -> Action | None:
        forth, back = (initiator.address, responder.address), (responder.address, initiator.address)
        self._passing = {(*forth, each) for each in _REQUESTS if each is not kind}
        self._passing |= {(*back, each) for each in (*_RESPONSES, messages.ExchangeOver) if each is not kind}
        self._delayed = [each for each in self._delayed if not isinstance(each[2], kind)]
        source, target = (initiator, responder) if kind in _REQUESTS else (responder, initiator)
        is_sent = self.harness.wait(lambda: bool(self._find(source, target, kind)), limit_ms, 5) is not None
        self._passing.clear()
        return self._find(source, target, kind)[-1] if is_sent else None

    def _find(self, source: SimNode, target: SimNode, kind: type) -> list[Action]:
        return [
            partial(self.harness.cluster.deliver, sender, receiver, encode(message))
            for sender, receiver, message in self._delayed
            if isinstance(message, kind) and (sender, receiver) == (source.address, target.address)
        ]

    def _delay(self, source: Address, target: Address, data: bytes) -> bytes | None:
        message = decode(data)
        if not isinstance(message, _DELAYED) or (source, target, type(message)) in self._passing:
            return data
        self._delayed.append((source, target, message))
        return None

    def _has_collected(self, node: SimNode) -> bool:
        return not self.harness.has_key(node, self.key_of(node))

    def _have_caught_up(self) -> bool:
        replicas = [node.running for node in self.nodes]
        clocks = [each.group_commit.committed_clock for each in replicas]
        return all(not each.gc_coordinator.status().is_behind for each in replicas) and all(
            clock == clocks[0] for clock in clocks
        )


RACES = (
    rumor_overtakes_clock,
    rumor_overtakes_initiators_clock,
    stale_push_overtakes_clock,
    unaware_push_overtakes_clock,
    early_push_overtakes_clock,
    large_push_overtakes_clock,
    horizon_arrives_during_commit,
    exchange_opens_during_commit,
    responder_misses_combined_horizon,
    horizon_replaces_applied_one,
    half_caught_up_node_fetches,
    tombstone_precedes_its_value,
    sibling_precedes_verdict,
    ttl_precedes_verdict,
    rewrite_precedes_push,
)
