"""The decisions of the keep-alive, against model nodes that replicate only on request, in simulated time."""

from itertools import count, pairwise
from math import inf
from typing import NamedTuple

import pytest

from kvgossip.client.errors import AccessDeniedError, Unavailable, UnreachableError, rejection_error
from kvgossip.client.http.connection_errors import TimedOut
from kvgossip.client.http.request import Headers, HttpResponse
from kvgossip.client.keep_alive.keeper import WITHDRAWAL_S_MAX, Keeper, Withdrawal
from kvgossip.client.keep_alive.steps import KeyCalls, Pause, resume
from kvgossip.client.nodes.node_url import parse_urls

TTL_S = 30
MINE = b"mine"


class Row(NamedTuple):
    """The fields are in the merge order of a last-write-wins register."""

    stamp: int
    touch_stamp: int
    body: bytes | None
    expires_s: float


class ModelNode:
    def __init__(self):
        self.row = None
        self.failure = None
        self.is_cut_off = False
        self.latency_s = 0.001


class World:
    def __init__(self, node_count=2, ttl_s=TTL_S):
        self.now_s = 0.0
        self.urls = parse_urls(",".join(f"http://n{number}:7700" for number in range(node_count)), "http")
        self.nodes = [ModelNode() for _ in self.urls]
        self.writes = []
        """The time, node and action of each write that took effect."""
        self.warnings = []
        self.replicates = True
        self._stamps = count(1)
        calls = KeyCalls.of_arguments("k", MINE, ttl_s, None)
        self.keeper = Keeper(
            calls, self.urls, timeout_s=10, warn=self.warnings.append, clock=lambda: self.now_s
        )
        self._renewal, self._outcome, self._due_s = self.keeper.renew(), None, 0.0

    def register(self, **options):
        self._finish(self.keeper.register(**options))
        return self

    def withdraw(self):
        self._finish(self.keeper.withdraw())
        return self.keeper.withdrawal

    def run(self, duration_s, *, present_at=()):
        """Let time pass. The nodes ``present_at`` must have the value throughout."""
        end_s = self.now_s + duration_s
        while self.now_s < end_s:
            if self.now_s < self._due_s:
                self.now_s = min(self._due_s, end_s, self.now_s + 0.5)
            elif isinstance(step := resume(self._renewal, self._outcome), Pause):
                self._due_s, self._outcome = self.now_s + step.duration_s, None
            else:
                self._outcome = self._send(step, present_at)
            self._check(present_at)
            self.replicate()

    def value(self, node):
        return node.row.body if node.row is not None and node.row.expires_s > self.now_s else None

    def write(self, node, body, ttl_s=inf):
        node.row = Row(next(self._stamps), 0, body, self.now_s + ttl_s)
        self.replicate()

    def replicate(self):
        linked = [node for node in self.nodes if self.replicates and not (node.is_cut_off or node.failure)]
        newest = max((node.row for node in linked if node.row), key=lambda row: row[:2], default=None)
        for node in linked:
            node.row = newest

    def count(self, action):
        return sum(write[2] == action for write in self.writes)

    def _check(self, present_at):
        assert all(self.value(node) == MINE for node in present_at), f"missing at {self.now_s} s"

    def _finish(self, steps):
        outcome = None
        while (step := resume(steps, outcome)) is not None:
            if isinstance(step, Pause):
                self.now_s, outcome = self.now_s + step.duration_s, None
                self.on_pause()
            else:
                outcome = self._send(step)
            self.replicate()

    def on_pause(self):
        pass

    def _send(self, step, present_at=()):
        node = self.nodes[self.urls.index(step.url)]
        if node.failure == "frozen" or node.latency_s > step.timeout_s:
            self.now_s += step.timeout_s
            return TimedOut("timed out", maybe_applied=True)
        self.now_s += node.latency_s
        self._check(present_at)
        if node.failure == "down":
            return UnreachableError("connection refused")
        if isinstance(node.failure, int):
            return rejection_error("rejected", status=node.failure, problem="")
        request = step.call.request
        if request.has_copies:
            if any(other.failure or other.is_cut_off for other in self.nodes):
                return Unavailable("too few replicas", status=503)
            node.row = max((other.row for other in self.nodes if other.row), default=None)
        response = self._respond(node, request.operation)
        if node.failure == "loses-response":
            node.failure = None
            return TimedOut("timed out", maybe_applied=True)
        return step.call.read(response)

    def _respond(self, node, operation):
        if operation is None:
            return HttpResponse(
                200, Headers("\nKv-Cut-Off: isolated\n" if node.is_cut_off else "\n"), b"ok\n"
            )
        value, action = self.value(node), operation.action
        if action != "get":
            is_match = operation.if_match is None or (value and operation.if_match == f'"{node.row.stamp}"')
            if not is_match or (operation.if_absent and value):
                return HttpResponse(412, Headers(), b"")
            stamp, expires_s = next(self._stamps), self.now_s + float(operation.duration or 0)
            if action == "touch":
                node.row = node.row._replace(touch_stamp=stamp, expires_s=expires_s)
            else:
                node.row = Row(stamp, 0, operation.body or None, expires_s)
            self.writes.append((self.now_s, self.nodes.index(node), action))
        lines = "\n" if node.row is None else f'\nETag: "{node.row.stamp}"\nKv-Stamp: {node.row.stamp}.0\n'
        if node.row is not None and node.row.expires_s < inf:
            lines += f"Kv-Expires: {int(node.row.expires_s * 1_000)}\n"
        return HttpResponse(204 if action != "get" else 200 if value else 404, Headers(lines), value or b"")


def test_it_renews_three_times_per_ttl_at_one_node_without_rewriting():
    world = World().register()
    world.run(4 * TTL_S, present_at=world.nodes)
    times_s = [at_s for at_s, node, action in world.writes if (node, action) == (0, "touch")]
    assert {round(later - earlier) for earlier, later in pairwise(times_s)} == {TTL_S / 3}
    assert len(world.writes) == len(times_s) + 1
    assert not world.warnings
    assert world.withdraw() is Withdrawal.DONE
    assert world.count("delete") == 1


@pytest.mark.parametrize("node_count", [1, 3])
def test_deleted_key_is_written_again_once(node_count):
    world = World(node_count).register()
    world.write(world.nodes[0], None)
    world.run(TTL_S / 3)
    world.run(TTL_S, present_at=world.nodes)
    assert world.count("put") == 2


@pytest.mark.parametrize("ttl_s", [1, 9, 300])
@pytest.mark.parametrize("failure", ["down", "frozen", 503, 401])
def test_key_survives_the_failure_of_all_nodes_but_the_last(failure, ttl_s):
    world = World(4, ttl_s).register()
    world.run(ttl_s / 2)
    for node in world.nodes[:3]:
        node.failure = failure
    world.run(3 * ttl_s, present_at=world.nodes[3:])
    assert len(world.warnings) == 3
    for node in world.nodes:
        node.failure = None
    world.run(2 * ttl_s, present_at=world.nodes[3:])
    assert world.writes[-1][1:] == (0, "touch")
    assert world.count("put") == 1


def test_it_outlasts_an_outage_with_one_warning():
    world = World(1).register()
    world.nodes[0].failure = "down"
    world.run(10 * TTL_S)
    world.nodes[0].failure = None
    world.run(1.1)
    world.run(TTL_S, present_at=world.nodes)
    assert ["cannot renew" in warning for warning in world.warnings] == [True, False]


def test_nodes_that_are_all_slow_get_more_time():
    world = World(2, ttl_s=90).register()
    for node in world.nodes:
        node.latency_s = 3
    world.run(300, present_at=world.nodes)


@pytest.mark.parametrize("older", [None, b"older", MINE])
def test_second_node_gets_the_value_that_has_not_reached_it(older):
    world = World()
    first, second = world.nodes
    if older:
        world.write(second, older, 5)
    world.replicates = False
    world.register()
    first.failure = "down"
    world.run(2)
    world.run(2 * TTL_S, present_at=[second])
    assert not world.keeper.is_replaced
    first.failure, world.replicates = None, True
    world.run(2 * TTL_S, present_at=[second])
    assert world.count("put") == 2


def test_lagging_node_causes_no_event():
    world = World().register()
    first, second = world.nodes
    first.failure = "down"
    world.run(2 * TTL_S + 5)
    first.failure, world.replicates = None, False
    world.run(TTL_S / 3)
    world.replicates = True
    world.run(TTL_S, present_at=[second])
    assert world.count("put") == 1


def test_both_sides_of_a_partition_keep_the_key():
    world = World(3).register()
    world.nodes[0].is_cut_off = True
    world.run(3 * TTL_S, present_at=world.nodes)
    world.nodes[0].is_cut_off = False
    world.run(TTL_S, present_at=world.nodes)
    assert {node for _, node, _ in world.writes} == {0, 1}
    assert world.writes[-2][1] == world.writes[-1][1] == 0
    assert (world.count("put"), len(world.warnings)) == (1, 1)


@pytest.mark.parametrize("phase_s", [0.1, 1.5, 2.9])
def test_short_ttl_survives_the_time_that_a_node_needs_to_notice_a_partition(phase_s):
    world = World(ttl_s=9).register()
    world.run(4 + phase_s)
    world.replicates = False
    world.run(3.5, present_at=world.nodes)
    world.nodes[0].is_cut_off = True
    world.run(20, present_at=world.nodes)


def test_key_that_has_expired_on_one_side_is_written_there_once():
    world = World().register()
    first, second = world.nodes
    first.is_cut_off, second.failure = True, "down"
    world.run(2 * TTL_S, present_at=[first])
    second.failure = None
    world.run(TTL_S / 3)
    world.run(2 * TTL_S, present_at=world.nodes)
    assert world.count("put") == 2
    assert world.withdraw() is Withdrawal.DONE
    assert world.value(first) is world.value(second) is None


def test_newer_version_that_cannot_be_renewed_does_not_take_the_key_with_it():
    world = World().register()
    first, second = world.nodes
    first.is_cut_off = True
    world.write(second, None)
    world.run(TTL_S)
    second.failure = "down"
    world.run(2 * TTL_S, present_at=[first])
    first.is_cut_off, second.failure = False, None
    world.run(TTL_S, present_at=[first])


def test_replacement_is_not_renewed_and_the_value_returns_after_it():
    world = World().register()
    world.write(world.nodes[1], b"theirs", 2 * TTL_S)
    row = world.nodes[1].row
    world.run(2 * TTL_S - 1)
    assert world.keeper.is_replaced
    assert [node.row for node in world.nodes] == [row, row]
    world.run(TTL_S / 3 + 1)
    world.run(TTL_S, present_at=world.nodes)
    assert not world.keeper.is_replaced
    assert len(world.warnings) == 1


def test_replacement_is_not_overwritten_through_a_node_that_lacks_it():
    world = World().register()
    first, second = world.nodes
    first.is_cut_off = True
    world.write(first, None)
    world.write(second, b"theirs")
    world.run(3 * TTL_S)
    assert world.withdraw() is Withdrawal.REPLACED
    first.is_cut_off = False
    world.replicate()
    assert world.value(first) == b"theirs"


@pytest.mark.parametrize("value", [b"theirs", MINE])
@pytest.mark.parametrize("failure", [None, "down"])
def test_withdrawal_spares_a_write_that_has_not_arrived(value, failure):
    world = World().register()
    first, second = world.nodes
    world.replicates = False
    world.write(second, value, TTL_S)
    second.failure = failure
    world.withdraw()
    second.failure, world.replicates = None, True
    world.replicate()
    assert world.value(first) == value


@pytest.mark.parametrize("ttl_s", [5, 10 * TTL_S, inf])
def test_successor_is_kept_alive_but_neither_shortened_nor_deleted(ttl_s):
    world = World().register()
    world.write(world.nodes[0], MINE, ttl_s)
    world.run(2 * TTL_S, present_at=world.nodes)
    assert world.withdraw() is Withdrawal.REPLACED
    assert world.nodes[0].row.expires_s >= max(ttl_s, world.now_s)
    assert world.count("put") == 1


def test_write_whose_response_was_lost_is_still_withdrawn():
    world = World(1).register()
    (node,) = world.nodes
    world.write(node, None)
    respond = world._respond

    def lose_puts(node, operation):
        node.failure = "loses-response" if operation.action == "put" else None
        return respond(node, operation)

    world._respond = lose_puts
    world.run(TTL_S)
    assert world.withdraw() is Withdrawal.DONE
    assert (world.count("put"), world.value(node)) == (2, None)


@pytest.mark.parametrize("node_count", [1, 2, 20])
def test_withdrawal_gives_up_and_says_so(node_count):
    world = World(node_count).register()
    for node in world.nodes:
        node.failure = "frozen"
    started_s = world.now_s
    assert world.withdraw() is Withdrawal.FAILED
    assert world.now_s - started_s <= WITHDRAWAL_S_MAX + 0.3
    assert "not deleted, so it expires within 30s" in world.warnings[-1]


def test_withdrawal_passes_a_frozen_node():
    world = World().register()
    world.nodes[0].failure = "frozen"
    assert world.withdraw() is Withdrawal.DONE
    assert world.value(world.nodes[1]) is None


@pytest.mark.parametrize(
    ("failures", "error"),
    [
        (["down", "frozen"], UnreachableError),
        ([403, None], AccessDeniedError),
        (["down", 401], AccessDeniedError),
        (["down", 503], Unavailable),
    ],
)
def test_start_fails(failures, error):
    world = World()
    for node, failure in zip(world.nodes, failures, strict=True):
        node.failure = failure
    with pytest.raises(error):
        world.register(wait_s=60)
    assert (world.now_s >= 60) == (error is Unavailable)


def test_start_waits_for_a_node_that_is_not_ready_even_if_it_restarts():
    world = World(1)
    (node,) = world.nodes
    node.failure, failures = 503, iter([503, "down", 503, None])
    world.on_pause = lambda: setattr(node, "failure", next(failures))
    world.register()
    assert world.value(node) == MINE
    assert len(world.warnings) == 1
