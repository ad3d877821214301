"""Histories of writes with ``copies=majority``, made one after the other at nodes whose clocks disagree.

Each write usually goes to a node that has just missed the previous one. The cluster must behave like a single
server, so a dictionary is the model. There are two checks, which raise ``Violation``:

* ``MajorityWritesKeepOrder``: a majority read after an acknowledged write returns what the model has.
* ``RefusedWritesVanish``: the value of a refused write is never on any disk.

The service layer is not part of the simulator, so ``_Client`` takes the same steps, by the same rules
(``must_catch_up`` and ``replica/quorums/write_order.py``).
"""

from collections.abc import Callable
from functools import partial

from kvgossip.lab.sim.hosts import EPOCH_MS
from kvgossip.model.crdt.value import Value
from kvgossip.model.ids import Key, Kind, make_collection_key, make_element_key
from kvgossip.replica.interface.results import NoChange, Rejected, Written
from kvgossip.replica.interface.status import ReadQuorumReport, WriteAckReport
from kvgossip.replica.quorums.row_polls import must_catch_up, rows_read_by
from kvgossip.replica.quorums.write_acks import AckGoal, Quorum
from kvgossip.replica.quorums.write_order import ContestedPut, is_ordered_put
from kvgossip.replica.reads.view import View, read_view
from kvgossip.replica.writes.operations import Condition, DropCollection, Increment, Touch, Write
from kvgossip.wire.messages import ExchangeOpen, RumorAnswer, RumorIds, RumorPush, WriteTold
from tests.simulation.clients.counter_clients import COUNTER_KEYS
from tests.simulation.experiments.harness import Harness
from tests.simulation.scenarios.script import Script
from tests.simulation.swim.experiments import Metrics
from tests.simulation.world.checker import Violation
from tests.simulation.world.cluster import Trace
from tests.simulation.world.node import SimNode

STEP_COUNT = 40
SKEW_MS_MAX = 900
"""Below the error that a node corrects or reports."""
WAIT_MS = 20_000
REFUSAL_WAIT_MS = 300
FAR_EXPIRY_MS = EPOCH_MS + 86_400_000

KEY = COUNTER_KEYS[0]
MAP, SET = make_collection_key(Kind.MAP, b"map"), make_collection_key(Kind.SET, b"set")
FIELD, MEMBER = make_element_key(MAP, b"field"), make_element_key(SET, b"member")
_COLLECTIONS = {FIELD: MAP, MEMBER: SET}
_CREATE = Condition(if_none_match=("*",))


def run(seed: int, trace: Trace | None = None) -> Metrics:
    harness = Harness(3 + seed % 3, seed, warmup_ms=1_000, trace=trace)
    history = _History(harness)
    for _ in range(STEP_COUNT):
        history.step()
    return {"rewrites": history.client.rewrite_count, "refusals": len(history.refused)}


def delete_overtakes_put(seed: int) -> None:
    """A value is deleted as soon as it is visible, and one peer gets that delete before the PUT.

    The acknowledgment of the node that deletes it is lost, and in odd seeds that node stays out of reach.
    """
    harness = Harness(3, seed, warmup_ms=1_000)
    script, client = Script(harness), _Client(harness, AckGoal(Quorum.MAJORITY))
    writer, deleter, late = harness.rng.sample(harness.nodes, 3)
    resume_late = script.lose(RumorPush | RumorIds | ExchangeOpen, late)
    resume_acks = script.lose(RumorAnswer | WriteTold, deleter)
    put = Write(KEY, Value(b"job"))
    written = client.apply(writer, put)
    assert isinstance(written, Written)
    reports: list[WriteAckReport] = []
    harness.cluster.requests.find_copies(writer, written.dot, client.goal, WAIT_MS, reports.append)
    script.wait("the value is visible", lambda: client.view(deleter, KEY).value)
    client.apply(deleter, Write(KEY, None))
    script.wait("the writer has the delete", lambda: client.view(writer, KEY).value is None)
    client.catch_up(late, (KEY,))
    resume_late()
    script.wait("a majority has acknowledged the PUT", lambda: reports)
    if reports[0].contest is None:
        raise Violation("Shape", f"the PUT was not contested: {reports[0]}")
    if seed % 2 == 0:
        resume_acks()
    has_succeeded = client.put_in_order(writer, put, reports[0])
    if client.view(writer, KEY).value is not None:
        raise Violation("NoResurrection", "a PUT was written again after its value had been deleted")
    if has_succeeded == bool(seed % 2):
        raise Violation("Shape", "the PUT must succeed exactly if the deleting node responds")


class _History:
    def __init__(self, harness: Harness) -> None:
        self.client = _Client(harness, AckGoal(Quorum.MAJORITY))
        self.refused: set[bytes] = set()
        self._harness = harness
        self._rng = harness.rng
        self._model: dict[Key, int | None] = dict.fromkeys((KEY, FIELD, MEMBER))
        self._key = KEY
        self._lagging: list[SimNode] = []
        self._last_number = 0
        for node in harness.nodes:
            node.clock.wall_offset_ms = self._rng.randint(0, SKEW_MS_MAX)

    def step(self) -> None:
        """Write and read one key while a minority is cut off."""
        rng, nodes = self._rng, self._harness.nodes
        writer = rng.choice(self._lagging if self._lagging and rng.random() < 0.8 else nodes)
        others = [node for node in nodes if node is not writer]
        self._lagging = rng.sample(others, (len(nodes) - 1) // 2)
        connected = [node for node in nodes if node not in self._lagging]
        heal = self._harness.partition(self._lagging, connected)
        if rng.random() < 0.2:
            self._key = rng.choice([*self._model])
        if rng.random() < 0.15:
            self._create(self._lagging[0], REFUSAL_WAIT_MS)
        action = self._write(writer)
        self._check_read(rng.choice(connected), f"{action} at {writer.name}")
        self._check_refused()
        heal()

    def _write(self, node: SimNode) -> str:
        key, choice = self._key, self._rng.random()
        if choice < 0.15:
            self.client.write(node, Write(key, None))
            self._model[key] = None
            return "a delete"
        if choice < 0.3 and key != KEY:
            self.client.drop(node, _COLLECTIONS[key], key)
            self._model[key] = None
            return "a delete of its collection"
        if choice < 0.5 and key != MEMBER:
            self.client.write(node, Increment(key, 1))
            self._model[key] = (self._model[key] or 0) + 1
            return "an increment"
        if choice < 0.6:
            self._create(node, WAIT_MS)
            return "a conditional PUT"
        number, value = self._next_value()
        self.client.write(node, Write(key, value))
        self._model[key] = number
        return "a PUT"

    def _create(self, node: SimNode, wait_ms: int) -> None:
        number, value = self._next_value()
        if not self.client.write(node, Write(self._key, value, condition=_CREATE), wait_ms):
            self.refused.add(value.body)
            self._check_refused()
        elif self._model[self._key] is None:
            self._model[self._key] = number
        else:
            raise Violation("MajorityWritesKeepOrder", f"{node.name} has created {self._key!r}, which exists")

    def _next_value(self) -> tuple[int, Value]:
        """Return a number that no increment reaches. A set member has no value, and counts as 0."""
        self._last_number += 1_000
        return (
            (0, Value(b"")) if self._key == MEMBER else (self._last_number, Value(b"%d" % self._last_number))
        )

    def _check_read(self, node: SimNode, after: str) -> None:
        self.client.catch_up(node, (KEY,) if self._key == KEY else ())
        value = self.client.view(node, self._key).value
        shown, expected = None if value is None else int(value.body or 0), self._model[self._key]
        if shown != expected:
            detail = f"after {after}, {node.name} reads {shown} instead of {expected} from {self._key!r}"
            raise Violation("MajorityWritesKeepOrder", detail)

    def _check_refused(self) -> None:
        for node in self._harness.nodes:
            for key in (KEY, FIELD):
                if (value := self.client.view(node, key).value) is not None and value.body in self.refused:
                    raise Violation(
                        "RefusedWritesVanish", f"{node.name} has the refused value {value.body!r}"
                    )


class _Client:
    """Each method runs the cluster until its request has finished."""

    def __init__(self, harness: Harness, goal: AckGoal) -> None:
        self.goal = goal
        self.rewrite_count = 0
        self._harness = harness
        self._requests = harness.cluster.requests

    def view(self, node: SimNode, key: Key) -> View:
        return read_view(node.running.rows, key, partial(self._requests.wall_ms, node))

    def write(self, node: SimNode, change: Write | Increment | Touch, wait_ms: int = WAIT_MS) -> bool:
        """Return False if the change was refused."""
        has_caught_up = must_catch_up(change)
        if has_caught_up and not self._try_catch_up(node, rows_read_by(change), wait_ms):
            return False
        outcome = self.apply(node, change)
        if isinstance(outcome, Written):
            acks = self._confirm(node, outcome)
            if not has_caught_up and isinstance(change, Write) and is_ordered_put(change.key, self.goal):
                return self.put_in_order(node, change, acks) or self.write(node, change)  # the client retries
        return not isinstance(outcome, Rejected)

    def put_in_order(self, node: SimNode, put: Write, acks: WriteAckReport) -> bool:
        """Return False if the PUT fails, because the writer of its rival does not respond."""
        if acks.contest is None:
            return True
        contested = ContestedPut(acks.dot)
        contested.record(acks.contest)
        self.catch_up(node, rows_read_by(put))
        while goal := contested.next_query(self.view(node, put.key)):
            begin = partial(self._requests.find_copies, node, acks.dot, goal, REFUSAL_WAIT_MS)
            response: WriteAckReport = self._await(begin)
            if not contested.record_response(goal, response.contest):
                return False
        if contested.is_overruled(self.view(node, put.key)):
            self.rewrite_count += 1
            rewritten = self.apply(node, put)
            assert isinstance(rewritten, Written)
            self._confirm(node, rewritten)
        return True

    def drop(self, node: SimNode, collection: Key, element: Key) -> None:
        """Give a collection a TTL and delete it, which then also hides elements by their timestamps."""
        self.write(node, Touch(collection, FAR_EXPIRY_MS))
        self.catch_up(node, ())
        for change in (DropCollection(collection), Write(element, None)):
            if isinstance(outcome := self.apply(node, change), Written):
                self._confirm(node, outcome)

    def apply(
        self, node: SimNode, change: Write | Increment | Touch | DropCollection
    ) -> Written | NoChange | Rejected:
        begin = partial(self._requests.change, node, change)
        outcome: Written | NoChange | Rejected = self._await(begin)
        return outcome

    def catch_up(self, node: SimNode, keys: tuple[Key, ...]) -> None:
        if not self._try_catch_up(node, keys, WAIT_MS):
            raise Violation("Shape", f"{node.name} cannot catch up although it reaches a majority")

    def _try_catch_up(self, node: SimNode, keys: tuple[Key, ...], wait_ms: int) -> bool:
        begin = partial(self._requests.catch_up_with, node, self.goal, wait_ms, keys=keys)
        report: ReadQuorumReport = self._await(begin)
        return report.is_goal_reached

    def _confirm(self, node: SimNode, written: Written) -> WriteAckReport:
        begin = partial(self._requests.find_copies, node, written.dot, self.goal, WAIT_MS)
        acks: WriteAckReport = self._await(begin)
        if not acks.is_goal_reached:
            raise Violation("MajorityWritesKeepOrder", f"{node.name} has stored a write without a majority")
        return acks

    def _await[T](self, begin: Callable[[Callable[[T], None]], None]) -> T:
        results: list[T] = []
        begin(results.append)
        if self._harness.wait(lambda: bool(results), 2 * WAIT_MS, step_ms=2) is None:
            raise Violation("Shape", "a request has not finished")
        return results[0]
