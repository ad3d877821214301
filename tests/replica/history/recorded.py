"""Test support for creating replicas with history enabled and inspecting their histories."""

from kvgossip.model.history.record import record_bounds
from kvgossip.model.ids import Key
from kvgossip.replica.history.reader import HistoryReader
from kvgossip.replica.writes.operations import SetPolicy
from tests.replica.manual_replica import ManualReplica, run

HOUR_MS = 3_600_000
apply = ManualReplica.apply


def set_policy(node, prefix=b"\1", keep_ms=HOUR_MS, versions=100):
    return node.apply(SetPolicy(Key(prefix), keep_ms, versions))


def cluster(count=2, tuning=None, **policy):
    nodes = [ManualReplica(f"n{i}", seeds=["n0"] * (i > 0), tuning=tuning) for i in range(count)]
    run(nodes, 3_000)
    set_policy(nodes[0], **policy)
    run(nodes, 500)
    return nodes


def read_history(node, key):
    replica = node.replica
    reader = HistoryReader(replica.rows, key, replica.policy_table.policies.find(key), node.now.wall_ms)
    while not reader.is_done:
        reader.step()
    return reader.finish()


def version_states(node, key):
    """Return the body and state of each version, newest first."""
    return [
        (version.record.value and version.record.value.body, version.state.value)
        for version in read_history(node, key)
    ]


def stored_records(node, key):
    """Return the values of the record rows that are not tombstones, oldest first."""
    rows = node.replica.rows.scan(*record_bounds(key), rows_max=100_000, bytes_max=1 << 30)
    return [entry.value for _, entry, _ in rows if entry.value is not None]
