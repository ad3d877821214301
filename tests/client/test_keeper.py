"""The decisions of the keep-alive, against model nodes that replicate only on request, in simulated time."""

import json
import random
from itertools import pairwise, permutations
from math import inf
from typing import NamedTuple

import pytest

from kvgossip.client.errors import AccessDeniedError, Unavailable, UnreachableError, rejection_error
from kvgossip.client.http.connection_errors import TimedOut
from kvgossip.client.http.failover import NodeOrder
from kvgossip.client.http.request import Headers, HttpResponse
from kvgossip.client.keep_alive.claims import ClaimCalls
from kvgossip.client.keep_alive.keeper import WITHDRAWAL_S_MAX, Keeper
from kvgossip.client.keep_alive.steps import KeyCalls, Pause, resume
from kvgossip.client.keep_alive.withdrawal import Withdrawal
from kvgossip.client.nodes.node_url import parse_urls

TTL_S = 30
MINE = b"mine"


class Row(NamedTuple):
    """The fields are in the merge order of a last-write-wins register."""

    timestamp: int
    touch_timestamp: int
    body: bytes | None
    expires_s: float


class ModelNode:
    def __init__(self):
        self.row = None
        self.fields = {}
        """The expiry time and value of each field in the map of claims."""
        self.failure = None
        self.is_cut_off = False
        self.latency_s = 0.001


class Holder:
    def __init__(self, keeper):
        self.keeper = keeper
        self.steps, self.outcome, self.due_s = keeper.renew(), None, 0.0


class World:
    def __init__(self, node_count=2, ttl_s=TTL_S):
        self.now_s = 0.0
        self.urls = parse_urls(",".join(f"http://n{number}:7700" for number in range(node_count)), "http")
        self.nodes = [ModelNode() for _ in self.urls]
        self.writes = []
        """The time, node and action of each write that took effect."""
        self.warnings = []
        self.replicates = True
        self.allows_maps = True
        self.request_count = 0
        self.holders = []
        self._timestamp = 0
        self.keeper = self._add_holder(MINE, ttl_s, self.urls).keeper

    def _add_holder(self, value, ttl_s, urls):
        calls = KeyCalls.of_arguments("k", value, ttl_s, None)
        keeper = Keeper(
            calls, NodeOrder(urls), timeout_s=10, warn=self.warnings.append, clock=lambda: self.now_s
        )
        self.holders.append(Holder(keeper))
        return self.holders[-1]

    def _next_timestamp(self):
        self._timestamp = max(self._timestamp + 1, int(self.now_s * 1_000))
        return self._timestamp

    def join(self, value=MINE, ttl_s=TTL_S):
        """Start another holder, at the next node."""
        holder = self._add_holder(value, ttl_s, [self.urls[len(self.holders) % len(self.urls)]])
        self._finish(holder.keeper.register())
        return holder

    def kill(self, holder):
        self.holders.remove(holder)

    def stop(self, *holders, seed=0):
        """Withdraw, with the requests of the holders in a random order."""
        choose, stopping = random.Random(seed).choice, list(holders)
        for holder in holders:
            self.kill(holder)
            holder.steps, holder.outcome = holder.keeper.withdraw(), None
        while stopping:
            holder = choose(stopping)
            if (step := resume(holder.steps, holder.outcome)) is None:
                stopping.remove(holder)
            elif isinstance(step, Pause):
                self.now_s, holder.outcome = self.now_s + step.duration_s, None
            else:
                holder.outcome = self._send(step)
            if choose([True, False, False]) or not stopping:
                self.replicate()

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
            holder = min(self.holders, key=lambda holder: holder.due_s, default=None)
            if self.now_s < (due_s := holder.due_s if holder else inf):
                self.now_s = min(due_s, end_s, self.now_s + 0.5)
            elif isinstance(step := resume(holder.steps, holder.outcome), Pause):
                holder.due_s, holder.outcome = self.now_s + step.duration_s, None
            else:
                holder.outcome = self._send(step, present_at)
            self._check(present_at)
            self.replicate()

    def value(self, node):
        return node.row.body if node.row is not None and node.row.expires_s > self.now_s else None

    def write(self, node, body, ttl_s=inf):
        node.row = Row(self._next_timestamp(), 0, body, self.now_s + ttl_s)
        self.replicate()

    def replicate(self):
        linked = [node for node in self.nodes if self.replicates and not (node.is_cut_off or node.failure)]
        newest = max((node.row for node in linked if node.row), key=lambda row: row[:2], default=None)
        for node in linked:
            node.row = newest
            self._merge_fields(node, linked)

    def _merge_fields(self, node, others):
        node.fields = dict(sorted(field for other in others for field in other.fields.items()))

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
        self.request_count += 1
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
            self._merge_fields(node, self.nodes)
        if request.target.startswith("/v1/map") and not self.allows_maps:
            return rejection_error("forbidden", status=403, problem="")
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
        if action == "items":
            fields = {
                name: json.loads(body) for name, (end_s, body) in node.fields.items() if end_s > self.now_s
            }
            return HttpResponse(200, Headers(), json.dumps({"fields": fields, "cursor": None}).encode())
        if operation.kind == "map":
            node.fields[operation.element] = (self.now_s + float(operation.duration), operation.body)
            self.writes.append((self.now_s, self.nodes.index(node), "claim"))
            return HttpResponse(204, Headers(f"\nKv-Stamp: {self._next_timestamp()}.0\n"), b"")
        if action != "get":
            is_match = operation.if_match is None or (
                value and operation.if_match == f'"{node.row.timestamp}"'
            )
            if not is_match or (operation.if_absent and value):
                return HttpResponse(412, Headers(), b"")
            timestamp, expires_s = self._next_timestamp(), self.now_s + float(operation.duration or 0)
            if action == "touch":
                node.row = node.row._replace(touch_timestamp=timestamp, expires_s=expires_s)
            else:
                node.row = Row(timestamp, 0, operation.body or None, expires_s)
            self.writes.append((self.now_s, self.nodes.index(node), action))
        lines = (
            "\n"
            if node.row is None
            else f'\nETag: "{node.row.timestamp}"\nKv-Stamp: {node.row.timestamp}.0\n'
        )
        if node.row is not None and node.row.expires_s < inf and action != "put":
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


def test_successor_with_a_longer_ttl_is_neither_shortened_nor_deleted():
    world = World().register()
    world.write(world.nodes[0], MINE, 10 * TTL_S)
    row = world.nodes[0].row
    world.run(2 * TTL_S, present_at=world.nodes)
    assert world.withdraw() is Withdrawal.REPLACED
    assert world.nodes[0].row == row


@pytest.mark.parametrize(("end", "after_s"), [("stop", 0), ("stop", 11), ("kill", 11)])
def test_own_value_without_a_ttl_does_not_outlive_its_holder(end, after_s):
    world = World().register()
    world.write(world.nodes[0], b"drained")
    world.run(TTL_S)
    assert world.nodes[0].row[2:] == (b"drained", inf)
    world.write(world.nodes[0], MINE)
    world.run(after_s, present_at=world.nodes)
    getattr(world, end)(*world.holders)
    world.run(TTL_S if end == "kill" else 0)
    assert world.value(world.nodes[0]) is None


@pytest.mark.slow
@pytest.mark.parametrize("pause_s", [0, 2, 45])
@pytest.mark.parametrize("values", [(MINE, MINE), (b"second", b"third"), (b"second", MINE)])
@pytest.mark.parametrize("ttls_s", [(TTL_S, TTL_S), (60, 20)])
def test_key_has_a_running_holders_value_until_the_last_one_stops(ttls_s, values, pause_s):
    for order in permutations(range(3)):
        world = World().register()
        running = {world.holders[0]: MINE}
        for value, ttl_s in zip(values, ttls_s, strict=True):
            world.run(2)
            running[world.join(value, ttl_s)] = value
        for holder in [world.holders[index] for index in order]:
            for _ in range(pause_s):
                world.run(1)
                assert world.value(world.nodes[0]) in running.values(), order
            world.stop(holder)
            del running[holder]
            assert world.value(world.nodes[0]) in (running.values() or [None]), order


@pytest.mark.slow
@pytest.mark.parametrize("survivor_count", [0, 1])
@pytest.mark.parametrize("values", [[MINE] * 3, [b"second", b"third", b"fourth"]])
def test_holders_stop_at_once(values, survivor_count):
    for seed in range(20):
        world = World().register()
        for value in values:
            world.join(value)
        world.run(seed)
        world.stop(*world.holders[survivor_count:], seed=seed)
        assert world.value(world.nodes[0]) == (MINE if survivor_count else None), seed


@pytest.mark.parametrize("after_s", [0, 2, 25])
@pytest.mark.parametrize("ttl_s", [15, TTL_S, 60])
def test_key_outlives_a_killed_holder_but_not_the_last_one(ttl_s, after_s):
    world = World().register()
    world.run(2)
    newest = world.join(ttl_s=ttl_s)
    world.run(after_s, present_at=world.nodes)
    world.kill(newest)
    world.run(60, present_at=world.nodes)
    world.stop(*world.holders)
    assert world.value(world.nodes[0]) is None


@pytest.mark.parametrize("end", ["stop", "kill"])
@pytest.mark.parametrize("value", [MINE, b"drained"])
def test_overwritten_value_with_a_long_ttl_neither_returns_nor_prolongs_the_key(value, end):
    world = World()
    world.write(world.nodes[0], value, 3_600)
    world.register().run(2)
    getattr(world, end)(*world.holders)
    world.run(TTL_S if end == "kill" else 0)
    assert world.value(world.nodes[0]) is None


def test_holder_with_a_far_longer_ttl_gets_the_key_once_it_has_filed_its_own_claim():
    world = World(ttl_s=300).register()
    world.run(2)
    newest = world.join(b"newer", ttl_s=6)
    world.run(101)
    world.stop(newest)
    world.run(200, present_at=world.nodes)


def test_value_returns_as_soon_as_that_of_a_killed_holder_expires():
    world = World().register()
    world.run(2)
    world.kill(world.join(b"newer"))
    world.run(TTL_S + 0.5)
    world.run(TTL_S, present_at=world.nodes)


@pytest.mark.parametrize("value", [MINE, b"newer"])
@pytest.mark.parametrize("after_s", [0, 12, TTL_S])
def test_handover_does_not_extend_the_life_of_a_killed_holder(value, after_s):
    world = World().register()
    world.kill(*world.holders)
    newest = world.join(value)
    world.run(after_s)
    world.stop(newest)
    world.run(TTL_S / 2 - after_s)
    assert world.value(world.nodes[0]) is None


def test_value_without_a_ttl_is_not_handed_back():
    world = World()
    world.write(world.nodes[0], b"static")
    assert world.register().withdraw() is Withdrawal.DONE
    assert not world.count("claim")


def test_key_is_handed_over_while_a_member_is_down():
    world = World(3).register()
    world.nodes[2].failure = "down"
    world.run(2)
    world.stop(world.join(b"newer"))
    world.run(TTL_S, present_at=world.nodes[:2])
    world.stop(*world.holders)
    assert world.value(world.nodes[0]) is None


@pytest.mark.parametrize(("holder_count", "requests_per_round"), [(1, 1), (3, 4)])
def test_steady_holders_neither_poll_nor_rewrite(holder_count, requests_per_round):
    world = World(1).register()
    for _ in range(holder_count - 1):
        world.join()
    world.run(5)
    world.request_count = 0
    world.run(2 * TTL_S)
    assert (world.request_count, world.count("put")) == (6 * requests_per_round, holder_count)


@pytest.mark.parametrize("claim", [1, {}, {"value_base64": "?"}])
def test_foreign_field_is_no_claim(claim):
    world = World(1).register()
    world.nodes[0].fields["claim x"] = (inf, json.dumps(claim))
    assert world.withdraw() is Withdrawal.DONE


@pytest.mark.parametrize("separator", "./:-_")
def test_permission_for_the_keys_below_a_key_does_not_cover_its_claims(separator):
    listing = next(ClaimCalls("web").read(lambda call: call))
    assert listing.request.operation.key.startswith("web")
    assert not listing.request.operation.key.startswith(f"web{separator}")


def test_holders_behind_a_proxy_that_rejects_maps_recover_in_a_round():
    world = World().register()
    world.allows_maps = False
    newest = world.join()
    world.run(TTL_S, present_at=world.nodes)
    assert ["k~holders" in warning for warning in world.warnings] == [True, True]
    world.stop(newest)
    world.run(TTL_S / 3)
    world.run(TTL_S, present_at=world.nodes)
    assert world.withdraw() is Withdrawal.DONE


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
    assert "expires within 30s" in world.warnings[-1]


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


def test_many_silent_urls_neither_end_the_key_at_a_cut_off_node_nor_starve_each_other():
    world = World(node_count=24, ttl_s=6).register()
    local, *others = world.nodes
    local.is_cut_off = True
    for node in others:
        node.failure = "frozen"
    world.run(60, present_at=[local])
    others[-1].failure = None
    world.run(30, present_at=[local])
    assert world.value(others[-1]) == MINE
