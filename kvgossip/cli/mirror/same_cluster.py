"""Refuses a mirror whose two nodes belong to one cluster, where it would revert writes and inflate counters.

The cluster IDs settle the question, but only accounts with ``observe`` see them. Otherwise, the clusters are
separate if their names or secrets differ, or if different nodes wrote their values. If that leaves a doubt,
as for an empty prefix, a *probe* deletes a random, unused key at the destination. The source receives that
write only if it is in the same cluster.
"""

from collections.abc import Sequence
from contextlib import closing
from secrets import token_hex

from kvgossip.cli.client.client import Client, key_target
from kvgossip.cli.flags.nodes import Nodes
from kvgossip.cli.mirror.source import Source
from kvgossip.cli.terminal.exit_code import usage_error
from kvgossip.client.http.session import NEW_SESSION

PROBE_WAIT_S = 1.0


def check_separate_clusters(source: Source, destination: Nodes, prefixes: Sequence[str]) -> None:
    """Raise ``CommandError`` if ``destination`` is in the cluster of the verified ``source``."""
    # Open the destination as if it were a source, to learn its identity in the same way.
    other = Source(node=destination, destination=destination, prefixes=prefixes)
    with closing(other.client):
        is_same = _is_same_cluster(source, other, probe_prefix=prefixes[0])
    if is_same:
        raise usage_error(
            f"{source.client.url} and {other.client.url} belong to the same cluster; correct --from or --to."
            " If one is a restored copy of the other, make it a separate cluster with `kvgossip rename`"
        )


def _is_same_cluster(source: Source, destination: Source, *, probe_prefix: str) -> bool:
    if source.cluster_id and destination.cluster_id:
        return source.cluster_id == destination.cluster_id
    destination.sample()  # reads a few keys, to learn which nodes wrote them
    if not source.may_share_cluster_with(destination):
        return False
    return _receives_probe(source.client, destination.client, probe_prefix)


def _receives_probe(source: Client, destination: Client, prefix: str) -> bool:
    target = key_target("kv", prefix + token_hex(16))
    deleted = destination.request("DELETE", target, headers={"Kv-Session": NEW_SESSION}).check(204)
    # A node serves a session only once it has the session's writes.
    headers = {"Kv-Session": deleted.session or ""}
    wait_s = min(PROBE_WAIT_S, source.pool.timeout_s / 2)
    reply = source.request("GET", f"{target}?max-wait={wait_s}", headers=headers)
    if reply.is_behind:
        return False
    reply.check(404)
    return True
