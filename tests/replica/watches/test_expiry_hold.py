"""A node that is catching up tells no watch that a live key has expired, and reports dead keys afterwards."""

import pytest

from kvgossip.model.crdt.value import Value
from kvgossip.model.health import HealthProblem
from kvgossip.model.ids import Key, Kind, element_bounds, make_element_key, make_key
from kvgossip.model.tokens.watch_token import encode_token
from kvgossip.replica.bootstrap.catch_up import CONTACT_MS
from kvgossip.replica.watches.expiry import EXPIRY_POLL_MS
from kvgossip.replica.watches.expiry_hold import GRACE_MS
from kvgossip.replica.watches.target import WatchTarget
from kvgossip.replica.writes.operations import Increment, Touch, Write
from tests.replica.bootstrap.scenarios import WAIT_MS_MAX, catch_up_cluster, is_catching_up
from tests.replica.manual_replica import SECRET, carries_data, commit_each, kv, mv, run
from tests.replica.watches.watch_client import ALL, WatchClient, caught_up_client, take_changes

TTL_MS = 3_000
HOUR_MS = 3_600_000
FLAGS = WatchTarget((kv("flag"),))
SET = make_key(Kind.SET, b"live")
MEMBERS = WatchTarget((element_bounds(SET)[0],), collection=SET)
CREATE = {
    "value": lambda name, expires_ms: Write(kv(name), Value(b"up", "", expires_ms)),
    "counter": lambda name, expires_ms: Increment(kv(name), 1, expires_ms),
    "sibling": lambda name, expires_ms: Write(mv(name), Value(b"up", "", expires_ms)),
}


class Fleet:
    """``node`` misses the renewals of the key ``live`` and of a set at ``peer``. Nobody renews ``dead``."""

    def __init__(self, kind="value"):
        self.peer, self.node = catch_up_cluster(2)
        self.expires_ms = self.peer.now.wall_ms + TTL_MS
        self.live, dead = (CREATE[kind](name, self.expires_ms) for name in ("live", "dead"))
        self.target = WatchTarget((Key(dead.key[:1]),))
        member = Write(make_element_key(SET, b"a"), Value(b""))
        commit_each(self.peer, [self.live, dead, member, Touch(SET, self.expires_ms)])
        self.run(100)

    def follow(self, target=None, token=""):
        client = WatchClient(self.node, target or self.target, token)
        client.read()
        return client

    def interrupt(self, cause=HealthProblem.PAUSED, duration_ms=2 * TTL_MS):
        key, renewed_ms = self.live.key, self.expires_ms + 2 * HOUR_MS
        renewal = Write(key, Value(b"up", "", renewed_ms)) if key[0] == Kind.MV else Touch(key, renewed_ms)
        commit_each(self.peer, [renewal, Touch(SET, renewed_ms)])
        run([self.peer], 2 * TTL_MS)
        self.peer.ms += duration_ms - 2 * TTL_MS
        self.node.ms += duration_ms
        if cause is HealthProblem.CATCHING_UP:
            self.node = self.node.crash_and_restart(start=9)
        self.node.replica.begin_catch_up(cause, self.node.now)

    def run(self, ms, **options):
        run([self.peer, self.node], ms, **options)
        self.node.replica.check_invariants()

    def catch_up(self, client):
        """Return the client's state, and each complete one after it. It reads only when it is woken."""
        states = [set(client.state)]
        for _ in range(100):
            wake_count = client.wake_count
            self.run(100)
            if client.wake_count > wake_count:
                client.read()
                states += [set(client.state)] * client.is_caught_up
        assert not is_catching_up(self.node)
        return states


@pytest.mark.slow
@pytest.mark.parametrize("kind", CREATE)
@pytest.mark.parametrize("cause", [HealthProblem.PAUSED, HealthProblem.CATCHING_UP])
def test_a_follower_keeps_a_live_key_and_loses_a_dead_one(cause, kind):
    fleet = Fleet(kind)
    client = fleet.follow()
    fleet.interrupt(cause)
    if cause is HealthProblem.CATCHING_UP:
        state, client = client.state, WatchClient(fleet.node, fleet.target, client.token)
        client.state = state
    run([fleet.node], 1_000)
    assert client.read() == []
    assert fleet.node.bodies(fleet.live.key) == [], "a read has returned an expired value"
    states = fleet.catch_up(client)
    assert all("live" in state for state in states)
    assert states[-1] == {"live"}


def test_writes_and_deletes_arrive_but_not_an_outdated_renewal():
    fleet = Fleet()
    client = fleet.follow()
    commit_each(
        fleet.peer, [Touch(kv("live"), fleet.expires_ms + 1), CREATE["value"]("brief", fleet.expires_ms)]
    )
    fleet.peer.advance(100)
    buffered = list(fleet.peer.sends)
    fleet.interrupt()
    for send in buffered:
        fleet.node.receive_bytes(fleet.peer, send.data)
    commit_each(fleet.node, [Write(kv("flag"), Value(b"on")), Write(kv("dead"), None)])
    assert fleet.node.replica.rows.get(kv("brief")) is not None
    assert client.read() == ["flag", "dead"]
    assert fleet.catch_up(client)[-1] == {"flag", "live"}


def test_a_client_that_moves_during_the_catch_up_learns_of_the_expiry_there():
    fleet = Fleet()
    client = fleet.follow()
    fleet.interrupt(duration_ms=120_000)
    run([fleet.node], 1_000)
    token = encode_token(SECRET, client.watch.current_token(), fleet.node.replica.horizon_state.effective)
    moved = WatchClient(fleet.peer, token=token)
    moved.state = client.state
    moved.read()
    assert set(moved.state) == {"live"}


@pytest.mark.parametrize("is_reset", [False, True])
def test_the_first_list_comes_after_the_catch_up(is_reset):
    fleet = Fleet()
    token = fleet.follow(FLAGS).token if is_reset else ""
    fleet.interrupt()
    client = fleet.follow(token=token)
    assert (client.is_caught_up, client.resets) == (False, [])
    assert fleet.catch_up(client)[1] == {"live"}
    assert (client.is_caught_up, len(client.resets)) == (True, is_reset)


def test_clients_that_want_only_changes_and_resumed_ones_without_expired_keys_do_not_wait():
    fleet = Fleet()
    commit_each(fleet.node, [CREATE["value"]("flag", fleet.expires_ms + HOUR_MS)])
    token = fleet.follow(FLAGS).token
    fleet.interrupt(HealthProblem.CATCHING_UP)
    replica = fleet.node.replica
    current = encode_token(
        SECRET, replica.watches.current_token(ALL, fleet.node.now), replica.horizon_state.effective
    )
    clients = (
        fleet.follow(FLAGS, token),
        fleet.follow(ALL, current),
        fleet.follow(ALL._replace(scan_wait_ms=0)),
    )
    fleet.node.write(kv("flag"), b"on")
    assert [client.read() for client in clients] == [["flag"]] * 3


def test_a_resumed_client_gets_writes_while_its_expiries_are_held_back():
    fleet = Fleet()
    token = fleet.follow().token
    fleet.interrupt(HealthProblem.CATCHING_UP)
    for name in ("first", "second"):  # like a long poll
        fleet.node.write(kv(name), b"on")
        client = WatchClient(fleet.node, token=token)
        assert client.read() == [name]
        token = client.token
        fleet.node.replica.end_watch(client.watch)
    fleet.run(10_000)
    assert sorted(WatchClient(fleet.node, token=token).read()) == ["dead", "live"]


def test_after_an_outage_of_all_nodes_clients_have_time_to_register_again():
    fleet = Fleet()
    old = fleet.follow()
    for node in (fleet.peer, fleet.node):
        node.ms += 2 * TTL_MS
        node.replica.begin_catch_up(HealthProblem.PAUSED, node.now)
    fleet.run(1_200)
    assert not is_catching_up(fleet.node)
    assert (old.read(), fleet.follow().is_caught_up, fleet.follow(FLAGS).is_caught_up) == ([], False, True)
    commit_each(fleet.peer, [CREATE["value"]("live", fleet.expires_ms + HOUR_MS)])
    states = fleet.catch_up(old)
    assert all("live" in state for state in states)
    assert states[-1] == {"live"}


def test_in_a_long_catch_up_only_lists_with_expired_keys_wait_until_its_limit():
    fleet = Fleet()
    fleet.interrupt()
    clients = [fleet.follow(target) for target in (FLAGS, ALL, MEMBERS)]
    clients += [fleet.follow(target._replace(scan_wait_ms=2_000)) for target in (ALL, MEMBERS)]

    def have_lists_after(ms):
        fleet.run(ms, drops=carries_data)
        for client in clients:
            client.read()
        return [client.is_caught_up for client in clients]

    assert have_lists_after(1_999) == [True, False, False, False, False]
    assert have_lists_after(EXPIRY_POLL_MS) == [True, False, False, True, True]
    assert have_lists_after(WAIT_MS_MAX - 2_000 - EXPIRY_POLL_MS) == [True, False, False, True, True]
    assert have_lists_after(1 + GRACE_MS + EXPIRY_POLL_MS) == [True] * 5


@pytest.mark.slow
@pytest.mark.parametrize("kind", CREATE)
@pytest.mark.parametrize("wait_ms", [0, 1_500, 8_000])
def test_a_long_list_with_a_deadline_sends_live_keys_at_once_and_renewed_ones_later(kind, wait_ms):
    fleet = Fleet(kind)
    others = {f"other{index}" for index in range(70)}
    commit_each(fleet.node, [CREATE[kind](name, fleet.expires_ms + HOUR_MS) for name in sorted(others)])
    fleet.interrupt()
    client = fleet.follow(fleet.target._replace(scan_wait_ms=wait_ms))
    assert (set(client.state), client.is_caught_up) == (others, not wait_ms)
    states = fleet.catch_up(client)
    assert states[1] == states[-1] == {"live", *others}


def test_the_reset_of_a_resumed_client_ignores_its_deadline():
    fleet = Fleet()
    token = fleet.follow(FLAGS).token
    fleet.interrupt()
    assert fleet.follow(ALL._replace(scan_wait_ms=0), token).resets == []


@pytest.mark.slow
@pytest.mark.parametrize("kind", CREATE)
@pytest.mark.parametrize("has_other_watch", [False, True])
@pytest.mark.parametrize("is_paused", [False, True])
def test_polls_with_exact_tokens_get_an_expiry_once(kind, has_other_watch, is_paused):
    fleet, token, names = Fleet(kind), "", []
    if has_other_watch:
        fleet.follow(FLAGS)
    for index in range(60):
        client = WatchClient(fleet.node, fleet.target, token)
        names += client.read()
        token = client.token + "."
        fleet.node.replica.end_watch(client.watch)
        if is_paused and index == 3:
            fleet.interrupt()
        fleet.run(90)
    assert names.count("dead") == 2, "expected its value and its expiry"


def test_pauses_in_quick_succession_do_not_keep_a_dead_key_for_ever():
    fleet = Fleet()
    client = fleet.follow()
    for _ in range(2):
        fleet.interrupt()
        fleet.run(GRACE_MS - 1)
        assert not is_catching_up(fleet.node)
    client.read()
    assert set(client.state) == {"live"}


@pytest.mark.parametrize("has_watch", [False, True])
def test_a_later_pause_has_a_grace_period_of_its_own(has_watch):
    fleet = Fleet()
    if has_watch:
        fleet.follow()
    for duration_ms in (3 * GRACE_MS, GRACE_MS - 1):
        fleet.interrupt()
        fleet.run(duration_ms)
    assert not is_catching_up(fleet.node)
    assert not fleet.follow().is_caught_up


def test_a_node_that_is_cut_off_reports_the_expiries():
    fleet = Fleet()
    old = fleet.follow()
    fleet.interrupt()
    new = fleet.follow()
    run([fleet.node], CONTACT_MS + GRACE_MS + EXPIRY_POLL_MS)
    for client in (old, new):
        client.read()
        assert (client.is_caught_up, client.state) == (True, {})


def test_a_node_without_peers_does_not_wait():
    (node,) = catch_up_cluster(1)
    node.replica.begin_catch_up(HealthProblem.PAUSED, node.now)
    client = caught_up_client(node)
    assert client.is_caught_up


def test_a_renewed_set_neither_expires_nor_is_reset():
    fleet = Fleet()
    client = fleet.follow(MEMBERS)
    commit_each(fleet.node, [Write(make_element_key(SET, b"b"), Value(b""))])
    fleet.interrupt()
    run([fleet.node], 1_000)
    step = client.watch.take(fleet.node.now)
    assert (len(step.changes), step.wall_ms < fleet.expires_ms) == (1, True)
    assert take_changes(client) == []
    fleet.catch_up(client)
    assert client.resets == []


def test_a_dead_key_is_reported_even_if_a_sweep_has_removed_it_meanwhile():
    fleet = Fleet()
    commit_each(fleet.node, [Touch(kv("dead"), fleet.expires_ms + 1)])
    fleet.run(100)
    client = fleet.follow()
    fleet.interrupt(duration_ms=HOUR_MS)
    fleet.node.replica._components.tombstone_collector.sweeper._sweep_until(fleet.expires_ms + 1)
    fleet.node.replica.handle_timer(fleet.node.now)
    fleet.run(9_000, drops=carries_data)
    assert fleet.node.replica.rows.get(kv("dead")).value is None, "there was no sweep"
    assert not fleet.follow().is_caught_up
    assert client.read() == []
    states = fleet.catch_up(client)
    assert all("live" in state for state in states)
    assert states[-1] == {"live"}


def test_a_value_that_only_a_wrong_clock_has_expired_is_delivered_after_all():
    fleet = Fleet()
    client, node = fleet.follow(FLAGS), fleet.node
    commit_each(node, [CREATE["value"]("flag", node.now.wall_ms + 60_000)])
    node.wall_ms += 61_000
    node.replica.begin_catch_up(HealthProblem.PAUSED, node.now, is_clock_step=True)
    assert client.read() == []
    node.wall_ms -= 61_000
    assert fleet.catch_up(client)[-1] == {"flag"}
