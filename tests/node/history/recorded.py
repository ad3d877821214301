"""Replicas with history switched on, and what their histories show."""

from kvgossip.model.history.record import records_of
from kvgossip.model.ids import Key
from kvgossip.node.history.reader import HistoryReader
from kvgossip.node.write_path.operations import SetPolicy
from tests.node.manual_replica import Hand, run

HOUR_MS = 3_600_000


def change(hand, one):
    ticket = hand.begin(one)
    hand.commit()
    return hand.results[ticket]


def keep(hand, prefix=b"\1", keep_ms=HOUR_MS, versions=100):
    return change(hand, SetPolicy(Key(prefix), keep_ms, versions))


def cluster(count=2, tuning=None, **policy):
    hands = [Hand(f"n{i}", seeds=["n0"] * (i > 0), tuning=tuning) for i in range(count)]
    run(hands, 3_000)
    keep(hands[0], **policy)
    run(hands, 500)
    return hands


def read(hand, key):
    replica = hand.replica
    reader = HistoryReader(replica, key, replica.history_policies.find(key), hand.now.wall_ms)
    while not reader.is_done:
        reader.step()
    return reader.finish()


def shown(hand, key):
    """(body, state) of each version, newest first."""
    return [(one.record.value and one.record.value.body, one.state.value) for one in read(hand, key)]


def stored(hand, key):
    """The values of the record rows that have one, oldest first."""
    rows = hand.replica.scan(*records_of(key), rows_max=100_000, bytes_max=1 << 30)
    return [entry.value for _, entry, _ in rows if entry.value is not None]
