"""A joining node gives up its snapshot for a request that needs it and on a slow link, and only then."""

import pytest
from msgspec import structs

from kvgossip.config import Tuning
from kvgossip.model.causality.dot import Dot
from kvgossip.model.crdt.value import Value
from kvgossip.model.encoding.entries import decode_entry
from kvgossip.model.ids import Address
from kvgossip.replica.interface.effects import Now
from kvgossip.replica.interface.status import ReadQuorumReport, WriteAckReport
from kvgossip.replica.quorums.write_acks import AckGoal, Quorum
from kvgossip.replica.replica import Replica
from kvgossip.wire import codec, messages
from tests.replica.bootstrap.snapshots.tampered_copy import Copy, Tamper
from tests.replica.manual_replica import kv
from tests.simulation.checkers.bootstrap import WholeBeforeServing
from tests.simulation.checkers.durability import DurableBeforeSeen
from tests.simulation.checkers.node_clock import NodeClockIsHonest
from tests.simulation.experiments.harness import Harness
from tests.simulation.world.node import SimNode
from tests.suites import cases

DEFAULT_WAIT_MS = 1_000
MAJORITY = AckGoal(Quorum.MAJORITY)
COPY_MESSAGES = (messages.SnapshotBlock, messages.Fetched, messages.Give, messages.Compared)


class Join:
    """Three nodes with data, and joining nodes whose copies do not advance, of either kind."""

    def __init__(self, monkeypatch: pytest.MonkeyPatch) -> None:
        checkers = [NodeClockIsHonest, DurableBeforeSeen, WholeBeforeServing]
        self.harness = harness = Harness(3, 0, Tuning(exchange_tries_max=60), checkers=checkers)
        self.first, self.second, self.third = harness.nodes
        for node in harness.nodes:
            node.snapshot_rows_min = 1
            self.kill(node)
            harness.cluster.start(node)
        harness.run(2_000)
        for number in range(20):
            harness.write(self.first, str(number))
        harness.run(2_000)
        self.joining: list[SimNode] = []
        self.tamper: Tamper = lambda message: message
        self.value_bytes = 100
        self._write_count = 0
        receive = Replica.receive

        def receive_tampered(replica: Replica, sender: Address, data: bytes, now: Now) -> None:
            message, news = codec.decode_frame(data)
            is_copy = replica.bootstrap.is_unready and isinstance(message, COPY_MESSAGES)
            if not is_copy and (tampered := self.tamper(message)) is not None:
                receive(replica, sender, codec.encode(tampered, news), now)

        monkeypatch.setattr(Replica, "receive", receive_tampered)

    @property
    def transfer_count(self) -> int:
        return sum(node.running._components.snapshot_receiver.is_holding for node in self.joining)

    def add(self) -> None:
        node = self.harness.add_node(len(self.harness.nodes), [self.first.address])
        node.snapshot_rows_min = 1
        self.joining.append(node)
        self.harness.cluster.start(node)
        self.harness.run(1_000)
        assert self.transfer_count == len(self.joining)

    def kill(self, node: SimNode) -> None:
        self.harness.cluster.crash(node, is_power_loss=False)

    def replace_third(self) -> None:
        self.kill(self.third)
        self.harness.run(15_000)
        self.add()

    def write(self, goal: AckGoal = MAJORITY, wait_ms: int = DEFAULT_WAIT_MS) -> bool:
        self._write_count += 1
        name = f"order {self._write_count}"
        key, value = kv(name), Value(name.encode().ljust(self.value_bytes))
        self.harness.cluster.requests.write(self.first, key, value, None, lambda _: None)
        self.harness.wait(lambda: self.harness.has_key(self.first, key), 1_000, step_ms=1)
        dot: Dot = decode_entry(key, self.first.running.group_commit.find(key)).dot
        reports: list[WriteAckReport] = []
        self.harness.cluster.requests.find_copies(self.first, dot, goal, wait_ms, reports.append)
        self.harness.wait(lambda: bool(reports), 2 * wait_ms)
        return reports[0].is_goal_reached

    def read(self) -> bool:
        reports: list[ReadQuorumReport] = []
        requests = self.harness.cluster.requests
        requests.catch_up_with(self.first, MAJORITY, DEFAULT_WAIT_MS, reports.append, keys=(kv("0"),))
        self.harness.wait(lambda: bool(reports), 2 * DEFAULT_WAIT_MS)
        return reports[0].is_goal_reached


@pytest.fixture
def join(monkeypatch: pytest.MonkeyPatch) -> Join:
    return Join(monkeypatch)


@pytest.mark.slow
@cases("earlier_count", [0, 3, 12, 25, 45, 70, 110, 200], quick=1, ci=2)
def test_a_replacement_acknowledges_majority_writes_during_its_copy(join: Join, earlier_count: int) -> None:
    join.replace_third()
    for number in range(earlier_count):  # their pushes time out, and are replayed
        join.harness.write(join.first, f"earlier {number}")
        join.harness.run(100)
    assert join.transfer_count == 1
    assert [join.write(), join.read(), join.write()] == [True] * 3
    assert join.joining[0].running.bootstrap.is_unready
    assert not join.harness.count("snapshots_failed")


@pytest.mark.slow
@cases("earlier_count", [0, 5, 14], ci=2)
def test_a_replacement_acknowledges_a_large_value(join: Join, earlier_count: int) -> None:
    join.replace_third()
    join.value_bytes = 300 << 10
    for _ in range(earlier_count):
        assert join.write(AckGoal(2))
        join.harness.run(500)
    assert join.transfer_count == 1
    assert join.write()


@pytest.mark.slow
def test_a_write_does_not_wait_for_the_failure_detector(join: Join) -> None:
    join.add()
    join.kill(join.third)
    assert join.write()


def test_only_a_goal_that_needs_the_node_cancels_its_snapshot(join: Join) -> None:
    join.add()
    assert (join.write(), join.read(), join.transfer_count) == (True, True, 1)
    assert (join.write(AckGoal(Quorum.ALL)), join.transfer_count) == (True, 0)


@pytest.mark.slow
def test_slow_members_do_not_cancel_a_snapshot(join: Join) -> None:
    join.add()
    scheduler, acks = join.harness.scheduler, (messages.RumorAnswer, messages.WriteTold)
    until_us = scheduler.now_us + 3_000_000
    join.tamper = lambda sent: None if isinstance(sent, acks) and scheduler.now_us < until_us else sent
    assert (join.write(wait_ms=10_000), join.transfer_count) == (True, 1)


@pytest.mark.slow
def test_a_goal_that_is_out_of_reach_cancels_nothing(join: Join) -> None:
    join.replace_third()
    assert (join.write(AckGoal(Quorum.ALL)), join.transfer_count) == (False, 1)


@pytest.mark.slow
def test_no_more_snapshots_are_canceled_than_needed(join: Join) -> None:
    join.replace_third()
    join.add()
    assert (join.write(), join.write(), join.transfer_count) == (True, True, 1)


@pytest.mark.slow
def test_a_read_cancels_a_snapshot_only_if_the_empty_clock_does_not_count(join: Join) -> None:
    join.replace_third()
    assert (join.read(), join.transfer_count) == (True, 1)
    join.tamper = lambda sent: (
        structs.replace(sent, is_vouched=False) if isinstance(sent, messages.HandoverTold) else sent
    )
    assert (join.read(), join.transfer_count) == (True, 0)


@cases("has_begun", [True, False], quick=1)
def test_a_slow_link_gets_the_ordinary_copy(monkeypatch: pytest.MonkeyPatch, has_begun: bool) -> None:
    copy = Copy(monkeypatch)
    if has_begun:
        copy.run_to_the_middle()
    copy.source.running.set_slow_link_source(lambda peer: peer == copy.new.address)
    assert copy.finish() == (0, 0)


@cases(("is_repairing", "outcome"), [(False, (1, 0)), (True, (0, 0))], quick=1)
def test_an_exchange_does_not_spoil_a_snapshot_that_is_offered_late(
    monkeypatch: pytest.MonkeyPatch, is_repairing: bool, outcome: tuple[int, int]
) -> None:
    copy = Copy(monkeypatch)
    offers: list[messages.Hello] = []
    trigger = messages.Fetched if is_repairing else messages.ExchangeOpened

    def offer_late(sent: messages.Message) -> messages.Message | None:
        if isinstance(sent, messages.Hello) and sent.entry_count:
            offers.append(sent)
        elif isinstance(sent, messages.ExchangeOpen) and sent.row_count:
            return None  # lets the new node be the initiator
        elif isinstance(sent, trigger):
            copy.tamper = lambda message: message
            receiver = copy.new.running._components.snapshot_receiver
            receiver.handle_hello(copy.source.address, structs.replace(offers[-1], entry_count=1 << 20))
            receiver.react(copy.new.now(copy.harness.scheduler.now_us))
        return sent

    copy.new.snapshot_rows_min = 1 << 20
    copy.tamper = offer_late
    assert copy.finish() == outcome
    assert copy.tamper is not offer_late


@pytest.mark.slow
@cases("delay_ms", [0, 3, 6, 10, 20], ci=2)
def test_a_write_succeeds_while_the_replacement_is_becoming_a_member(join: Join, delay_ms: int) -> None:
    join.kill(join.third)
    join.harness.run(15_000)
    new = join.harness.add_node(3, [join.second.address])
    new.snapshot_rows_min = 1
    join.harness.cluster.start(new)
    join.harness.run(delay_ms)
    assert all(join.write() for _ in range(30))
