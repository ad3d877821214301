"""A client that follows keys is shown what is there and what changes, and can go on at any node."""

from dataclasses import replace
from random import Random

import pytest

from kvgossip.errors import CorruptRowError
from kvgossip.model.causality.dot import Dot
from kvgossip.model.causality.node_clock import NodeClock
from kvgossip.model.crdt.value import Value
from kvgossip.model.encoding.entries import encode_entry
from kvgossip.model.gc.horizon import FIRST, GcHorizon
from kvgossip.model.ids import Key, ReplicaId
from kvgossip.model.tokens.watch_token import WatchToken, decode_token, encode_token
from kvgossip.node.watches import cursor as watching
from kvgossip.node.watches import recent_changes as recent
from kvgossip.node.watches.cursor import Step, Target, Watch
from kvgossip.node.watches.recent_changes import KEYS_MAX, MARK_EVERY, MARKS_MAX, Recent
from kvgossip.node.write_path.operations import Write
from kvgossip.wire import messages as m
from tests.node.gc.test_tombstone_collector import QUICK, quick, three
from tests.node.manual_replica import SECRET, Hand, kv, mv, of_0_1_0, run

ALL = Target((Key(b"\1"),))


class Client:
    """Holds what it was shown, by name."""

    def __init__(self, hand: Hand, target: Target = ALL, token: str = "") -> None:
        self.hand, self.news, self.held, self.events = hand, 0, {}, []
        seen = decode_token(SECRET, token, hand.replica.find_frontier) if token else None
        anew = watching.UNKNOWN if token and seen is None else ""
        self.watch: Watch = hand.replica.watch(target, self.wake, seen=seen, anew=anew, now=hand.now)
        hand.pump()
        self.anew, self.token, self.is_present = [], token, False

    def wake(self) -> None:
        self.news += 1

    def read(self) -> list[str]:
        """Take all that there is. Returns the names that were shown."""
        shown = []
        while (step := self.watch.take(self.hand.now)) is not None:
            shown += self.take(step)
        return shown

    def take(self, step: Step) -> list[str]:
        if step.anew:
            self.held.clear()
            self.anew.append(step.anew)
        for key, entry, *_ in step.changes:
            live = None if entry is None else entry.live(self.hand.now.wall_ms)
            self.held.pop(key[1:].decode(), None)
            if live:
                self.held[key[1:].decode()] = live.body if isinstance(live, Value) else len(live)
        _, self.token = step.tokens(SECRET, self.hand.replica.frontier, "" if step.anew else self.token)
        self.is_present = step.is_present
        return [key[1:].decode() for key, *_ in step.changes]


def test_what_is_there_comes_first_and_then_each_change():
    hand = Hand()
    hand.write(kv("a"), b"1")
    hand.write(kv("b"), b"1")
    hand.write(mv("c"), b"1")
    client = Client(hand)
    assert client.read() == ["a", "b"]
    assert client.is_present
    assert client.news == 0
    hand.write(kv("a"), b"2")
    hand.write(kv("b"), None)
    assert client.news == 1
    assert client.read() == ["a", "b"]
    assert client.held == {"a": b"2"}


def test_a_client_can_begin_with_what_is_new():
    hand = Hand()
    hand.write(kv("a"), b"1")
    hand.begin(Write(kv("b"), Value(b"x", "", hand.now.wall_ms + 1_000)))
    hand.commit()
    seen = hand.replica.seen_now(ALL, hand.now)
    client = Client(hand, token=encode_token(SECRET, seen, hand.replica.frontier))
    assert client.read() == []
    assert client.anew == []
    hand.write(kv("c"), b"1")
    assert client.read() == ["c"]
    hand.replica.end_watch(client.watch)
    run([hand], 2_000)
    assert Client(hand, token=client.token).read() == ["b"], "nobody tells it what has expired"


def test_a_slow_client_gets_the_last_state_of_each_key():
    hand = Hand()
    client = Client(hand)
    client.read()
    for number in range(100):
        hand.write(kv("a"), b"%d" % number)
    assert client.read() == ["a"]
    assert client.held == {"a": b"99"}


def test_what_changes_behind_the_walk_is_shown_after_it():
    hand = Hand()
    for number in range(200):
        hand.put(kv(f"{number:03}"), b"1")
    hand.commit()
    client = Client(hand)
    client.take(client.watch.take(hand.now))
    hand.write(kv("000"), b"2")
    hand.write(kv("150"), b"2")
    assert client.read()[-1] == "000"
    assert client.held["150"] == client.held["000"] == b"2"


@pytest.mark.parametrize(
    ("target", "shown"),
    [
        (Target((kv("a"),)), ["a", "a/1"]),
        (Target((kv("a"),), is_key=True), ["a"]),
        (Target((kv("a/"), kv("c"))), ["a/1", "c"]),
        (Target(()), []),
    ],
)
def test_only_the_keys_of_the_target_are_shown(target, shown):
    hand = Hand()
    for name in ("a", "a/1", "b", "c"):
        hand.write(kv(name), b"1")
    client = Client(hand, target)
    assert client.read() == shown
    for name in ("a", "a/1", "b", "c"):
        hand.write(kv(name), b"2")
    assert client.read() == shown
    hand.replica.end_watch(client.watch)
    hand.write(kv("a"), b"3")


def test_an_interrupted_walk_goes_on_at_another_node():
    one, two = quick("n1"), quick("n2", "n1", start=2)
    for number in range(300):
        one.put(kv(f"{number:03}"), b"1")
    one.commit()
    run([one, two], 4_000)
    client = Client(one)
    first = client.take(client.watch.take(one.now))
    one.write(kv("000"), b"2")
    run([one, two], 500)
    later = Client(two, token=client.token)
    later.held = client.held
    shown = later.read()
    assert shown[0] == "000"
    assert not {*shown[1:]} & {*first}
    assert len(later.held) == 300


def test_a_token_goes_on_at_another_node_with_what_is_new():
    one, two = Hand("n1"), Hand("n2", seeds=["n1"], start=2)
    one.write(kv("a"), b"1")
    one.write(kv("b"), b"1")
    run([one, two], 3_000)
    client = Client(one)
    client.read()
    two.write(kv("b"), None)
    two.write(kv("c"), b"1")
    run([one, two], 200)
    assert Client(two, token=client.token).read() == ["b", "c"]
    assert Client(one, token=client.token).read() == ["b", "c"]


def test_a_node_that_has_seen_less_waits_and_then_begins_anew():
    one, two = quick("n1"), quick("n2", "n1", start=2)
    run([one, two], 3_000)
    one.write(kv("a"), b"1")
    client = Client(one)
    client.read()
    later = Client(two, token=client.token)
    assert later.watch.take(two.now) is None
    run([one, two], 2_000)
    assert later.news
    assert later.read() == []
    assert later.is_present
    one.write(kv("a"), b"2")
    client.read()
    cut_off = Client(two, token=client.token)
    assert cut_off.read() == []
    late = two.now._replace(monotonic_ms=two.now.monotonic_ms + watching.CATCH_UP_MS_MAX)
    cut_off.take(cut_off.watch.take(late))
    two.replica.check_invariants()  # there is more to show, and the client asks for it
    cut_off.read()
    assert cut_off.held == {"a": b"1"}
    assert cut_off.anew == [watching.LACKING]


@pytest.mark.long
def test_who_missed_a_delete_that_was_forgotten_begins_anew():
    one, _, third = hands = three()
    one.write(kv("a"), b"1")
    one.write(kv("b"), b"1")
    run(hands, 1_000)
    client = Client(one)
    client.read()
    one.write(kv("a"), None)
    run(hands, 12_000)
    assert one.replica.get(kv("a")) is None
    later = Client(third, token=client.token)
    assert later.read() == ["b"]
    assert later.anew == [watching.FORGOTTEN]


@pytest.mark.parametrize("is_older", [False, True])
def test_a_value_that_expires_is_told_also_while_older_rows_get_their_dues(is_older):
    hand = quick()
    hand.write(kv("b"), b"1")
    if is_older:
        hand = quick(store=of_0_1_0(hand.store), start=2)
    client = Client(hand)
    client.read()
    hand.begin(Write(kv("a"), Value(b"x", "", hand.now.wall_ms + 500)))
    hand.commit()
    client.read()
    assert client.held == {"a": b"x", "b": b"1"}
    news = client.news
    run([hand], 1_100)
    assert client.news > news
    assert client.read() == ["a"]
    assert client.held == {"b": b"1"}


@pytest.mark.long
def test_a_value_that_expired_while_the_client_was_away_is_told():
    hand = quick()
    run([hand], 4_000)
    hand.begin(Write(kv("a"), Value(b"x", "", hand.now.wall_ms + 300)))
    hand.commit()
    client = Client(hand)
    client.read()
    hand.replica.end_watch(client.watch)
    run([hand], 600)
    assert Client(hand, token=client.token).read() == ["a"]
    run([hand], 20_000)
    assert hand.replica.get(kv("a")) is None
    late = Client(hand, token=client.token)
    late.read()
    assert late.anew in ([watching.EXPIRED], [watching.FORGOTTEN])


MV = Target((Key(b"\2"),))


def write_siblings(hand, *last_ms):
    for number, ms in enumerate(last_ms):
        hand.begin(Write(mv("m"), Value(b"%d" % number, "", hand.now.wall_ms + ms)))
    hand.commit()


@pytest.mark.parametrize("comes_ms", [0, 700])
@pytest.mark.parametrize("age_ms", [0, 4_000])
def test_of_several_values_each_is_told_that_expires(age_ms, comes_ms):
    hand = quick()
    run([hand], age_ms)
    write_siblings(hand, 300, 1_500, 2_700)
    run([hand], comes_ms)
    client = Client(hand, MV)
    client.read()
    left = [client.held["m"]]
    for _ in range(4):
        run([hand], 1_000)
        client.read()
        left.append(client.held.get("m"))
    assert left == ([2, 1, None, None, None] if comes_ms else [3, 2, 1, None, None])


def test_of_several_values_a_later_one_may_expire_while_the_client_is_away(monkeypatch):
    """The store has the due of the first one, until that has lost its bytes."""
    monkeypatch.setattr(recent, "MARK_EVERY", 1)
    hand = Hand(tuning=replace(QUICK, expired_kept_ms=60_000))
    run([hand], 4_000)
    write_siblings(hand, 100, 1_700, 50_000)
    hand.write(mv("a later change"), b"1")
    run([hand], 1_300)
    client = Client(hand, MV)
    client.read()
    assert client.held["m"] == 2
    hand.replica.end_watch(client.watch)
    run([hand], 500)
    later = Client(hand, MV, token=client.token)
    assert later.read() == ["m"]
    assert (later.held, later.anew) == ({"m": 1}, [])


def test_a_client_that_is_far_behind_is_shown_what_it_has_not_seen(monkeypatch):
    monkeypatch.setattr(watching, "WAITING_MAX", 10)
    hand = Hand()
    for number in range(50):
        hand.write(kv(f"{number:02}"), b"1")
    client = Client(hand)
    client.read()
    for number in range(20):
        hand.write(kv(f"{number:02}"), b"2")
    assert client.read() == [f"{number:02}" for number in range(20)]
    assert not client.anew


def test_a_client_with_too_much_to_show_is_told_when_the_node_has_caught_up(monkeypatch):
    monkeypatch.setattr(watching, "WAITING_MAX", 10)
    hand, unseen = Hand(), NodeClock().with_dots([Dot(ReplicaId(9), 9)])
    client = Client(hand)
    client.read()
    frontiers = hand.replica._machines.frontiers
    frontiers.hear(GcHorizon(5, unseen))
    frontiers.handle_verdict()
    for number in range(20):
        hand.write(kv(f"{number:02}"), b"1")
    assert client.read() == [], "others have removed a part of what this node holds"
    hand.replica.check_invariants()
    told = client.news
    hand.replica._staging.stage_clock(unseen)
    hand.write(kv("z"), b"1")
    assert client.news == told + 1
    assert client.read() == [*(f"{number:02}" for number in range(20)), "z"]


def test_a_token_of_other_keys_begins_anew():
    hand = Hand()
    hand.write(kv("a"), b"1")
    client = Client(hand)
    client.read()
    other = Client(hand, Target((kv("a"),)), token=client.token)
    assert (other.read(), other.anew) == (["a"], [watching.OTHER])


def test_after_a_restart_a_client_goes_on():
    hand = quick("n1")
    for name in "abc":
        hand.write(kv(name), b"1")
    client = Client(hand)
    client.read()
    hand.write(kv("b"), b"2")
    again = quick("n1", store=hand.store.reopen(), start=2)
    later = Client(again, token=client.token)
    assert (later.read(), later.anew) == (["b"], [])


def test_a_token_survives_its_way():
    clock = NodeClock({ReplicaId(7): ((1, 4), (9, 9)), ReplicaId(8): ((1 << 60, 5 + (1 << 60)),)})
    seen = WatchToken(5, clock, 1_700_000_000_000, 3, Key(b"\1a"), clock.with_dots([Dot(ReplicaId(9), 1)]))
    assert decode_token(SECRET, encode_token(SECRET, seen, FIRST), lambda name: None) == seen


@pytest.mark.long
def test_the_last_changes_are_known_until_there_are_too_many():
    recent, clock = Recent(NodeClock()), NodeClock()
    clocks = []
    end = 2 * KEYS_MAX + 2 * MARK_EVERY
    for number in range(1, end):
        clocks.append(clock)
        recent.note([kv(f"{number}")], clock)
        clock = clock.with_dots([Dot(ReplicaId(1), number)])
    assert recent.since(clocks[0]) is None
    found = recent.since(clocks[-100])
    assert found is not None
    assert found[-100:] == [kv(f"{number}") for number in range(end - 100, end)]
    assert len(found) <= 100 + MARK_EVERY
    found = recent.since(clocks[-KEYS_MAX])
    assert found is not None
    assert found[-KEYS_MAX:] == [kv(f"{number}") for number in range(end - KEYS_MAX, end)]
    recent.check_invariants()


@pytest.mark.sampled(4)
@pytest.mark.parametrize("seed", range(20))
def test_the_last_changes_have_each_key_once_and_in_order(monkeypatch: pytest.MonkeyPatch, seed: int):
    for name, limit in (("KEYS_MAX", 12), ("MARK_EVERY", 2), ("MARKS_MAX", 8)):
        monkeypatch.setattr(f"kvgossip.node.watches.recent_changes.{name}", limit)
    rng, recent, clock = Random(seed), Recent(NodeClock()), NodeClock()
    keys = [kv(f"{number}") for number in range(rng.choice((6, 14, 60)))]
    missed: list[tuple[NodeClock, dict[Key, None]]] = []
    for number in range(1, 80):
        missed.append((clock, {}))
        changed = rng.sample(keys, rng.randrange(4))
        recent.note(changed, clock)
        recent.check_invariants()
        clock = clock.with_dots([Dot(ReplicaId(1), number)])
        for seen, since in missed:
            for key in changed:
                since[key] = since.pop(key, None)
            found = recent.since(seen)
            if found is None:
                assert len(since) >= 12 - 3, "only the commit of the last mark may be too early"
            else:
                assert len(set(found)) == len(found)
                assert found[len(found) - len(since) :] == list(since)


@pytest.mark.long
def test_one_key_that_changes_for_ever_takes_no_more_and_more_memory():
    recent, clock = Recent(NodeClock()), NodeClock()
    recent.note([kv("early")], clock)
    for number in range(1, 3 * MARKS_MAX):
        clock = clock.with_dots([Dot(ReplicaId(1), number)])
        for _ in range(MARK_EVERY):
            recent.note([kv("heartbeat")], clock)
    assert len(recent._marks) <= MARKS_MAX
    assert recent.since(NodeClock()) == [kv("early"), kv("heartbeat")]
    assert recent.since(clock) == [kv("heartbeat")]


def test_what_was_shown_after_the_last_mark_does_not_go_back_at_another_node():
    one, two = Hand("n1"), Hand("n2", seeds=["n1"], start=2)
    for number in range(200):
        one.put(kv(f"{number:03}"), b"1")
    one.commit()
    run([one, two], 3_000)
    one.write(kv("000"), b"2")
    run([one, two], 200)
    client = Client(one)
    client.read()
    for number in range(200):
        one.put(kv(f"{number:03}"), b"3")
    one.commit()
    client.take(client.watch.take(one.now))
    assert not client.is_present
    later = Client(two, token=client.token)
    assert later.watch.take(two.now) is None, "it lacks what was shown"
    run([one, two], 15_000)
    later.held = client.held
    later.read()
    assert set(later.held.values()) == {b"3"}


def test_a_row_that_cannot_be_read_keeps_the_token_where_it_is(monkeypatch):
    hand = Hand()
    client = Client(hand)
    client.read()
    before = decode_token(SECRET, client.token, hand.replica.find_frontier).clock
    hand.write(kv("a"), b"1")
    hand.write(kv("b"), b"1")
    get_many, get = hand.store.get_many, hand.store.get

    def fail(keys):
        if kv("a") in keys:
            raise CorruptRowError("damaged")
        return get_many(keys)

    monkeypatch.setattr(hand.store, "get_many", fail)
    monkeypatch.setattr(hand.store, "get", lambda key: fail([key]) and get(key))
    assert client.read() == ["b"]
    assert decode_token(SECRET, client.token, hand.replica.find_frontier).clock == before
    monkeypatch.undo()
    hand.write(kv("a"), b"2")
    assert client.read() == ["a"]
    assert decode_token(SECRET, client.token, hand.replica.find_frontier).clock != before


@pytest.mark.sampled(4)
@pytest.mark.parametrize("seed", range(30))
def test_a_connection_may_break_behind_any_event(seed, monkeypatch):
    """Whatever the client has been shown, nothing of it stays that was deleted meanwhile."""
    monkeypatch.setattr(watching, "STEP_ROWS", 4)
    rng, hand = Random(seed), Hand()
    names = [f"{number:02}" for number in range(30)]
    for name in names[::2]:
        hand.write(kv(name), b"0")
    held, token, breaks = {}, "", 0
    while True:
        client = Client(hand, ALL, token)
        client.held, left = held, rng.randrange(1, 8) if breaks < 20 else 10_000
        while (step := client.watch.take(hand.now)) is not None:
            tokens, _ = step.tokens(SECRET, hand.replica.frontier, "" if step.anew else client.token)
            if step.changes and left <= len(step.changes):
                client.take(step._replace(changes=step.changes[:left]))
                client.token = tokens[left - 1]
                break
            client.take(step)
            left -= len(step.changes)
        hand.replica.end_watch(client.watch)
        held, token, breaks = client.held, client.token, breaks + 1
        if breaks > 20:
            break
        for _ in range(rng.randrange(4)):
            hand.write(kv(rng.choice(names)), rng.choice((None, b"%d" % breaks)))
        if rng.random() < 0.2:  # and go on elsewhere, or after a restart
            hand = hand.crashed(start=breaks + 2)
    there = {name: hand.bodies(kv(name)) for name in names}
    assert held == {name: bodies[0] for name, bodies in there.items() if bodies}


def test_a_value_that_another_node_has_forgotten_first_is_told():
    """Its husk comes from there before this node has looked, and does not say that a value expired."""
    one, other = hands = [Hand("n1"), Hand("n2", seeds=["n1"])]
    run(hands, 2_000)
    value = Value(b"1", "", one.now.wall_ms + 1_000)
    one.begin(Write(kv("a"), value))
    run(hands, 100)
    client = Client(one)
    client.read()
    assert client.held == {"a": b"1"}
    entry = one.replica.get(kv("a"))
    for hand in hands:
        hand.ms += 90_000  # without a timer: this node has not looked
    data = encode_entry(entry.after_expiry(one.now.wall_ms))
    one.receive(other, m.RumorPush(1, (m.Carried(kv("a"), data),), ()))
    one.commit()
    again = Client(one, token=client.token)
    again.held = client.held
    again.read()
    assert again.held == {}


def test_a_token_claims_nothing_of_a_later_frontier():
    shown, later = NodeClock({ReplicaId(1): ((1, 5),)}), NodeClock({ReplicaId(1): ((1, 9),)})
    frontier = GcHorizon(2, later)
    for needed in (None, later):
        token = encode_token(SECRET, WatchToken(1, shown, 0, needed=needed), frontier)
        seen = decode_token(SECRET, token, {frontier.name: later}.get)
        assert (seen.clock, seen.needed) == (shown, needed)
