"""Reads a mirror's source node, verifies its cluster, and decides whether to delete a key that it lacks.

Every key is read by name just before it is copied or deleted. Unlike a listing, such a read fails if the
permission is gone.

All reads share one session, whose token covers the writes that they have seen. The mirror saves that token,
and presents it when it next connects. Suppose that it copied a new key from n1, and then fails over to n2,
which has not received the key. Because n2 cannot serve the saved session, it is behind. Its values are still
copied, but only its tombstones cause deletes, so the new key stays at the destination.

The source must be the same cluster as in the record, and must differ from the destination. For each new
connection, the cluster IDs settle both questions.

A state file of release 0.5.0 may lack the cluster ID. The source is then the same as before if it accepts the
saved session tokens, which are signed with the cluster's name and secret. Two clusters may share those, so
the node must also hold a value from a recorded writer, or be able to resume the recorded watch.
"""

import json
from collections.abc import Iterable, Iterator, Mapping, Sequence
from contextlib import closing
from enum import Enum, auto
from itertools import islice
from typing import Any

import msgspec

from kvgossip.client.http.session import NEW_SESSION, TOKENS_MAX
from kvgossip.client.http.urls import FLAG, prefix_target, query_of
from kvgossip.model import permissions
from kvgossip.model.database_names import with_binary_prefix
from kvgossip.model.ids import Key
from kvgossip.replica.watches.resume import RESET_OTHER_TARGET
from kvgossip.service.mirror_markers import Marker
from kvgossip.service.prefixes import common_prefix
from kvgossip.terminal.exit_code import CommandError, ExitCode, usage_error
from kvgossip.tools.data.reconcile import KeyState
from kvgossip.tools.mirror.comparison import find_ranges
from kvgossip.tools.mirror.source_record import SourceRecord
from kvgossip.tools.remote.batches import encode_operation, key_fields
from kvgossip.tools.remote.client import Client, raw
from kvgossip.tools.remote.current_values import parse_get_results, read_range
from kvgossip.tools.remote.guards import check_usable
from kvgossip.tools.remote.nodes import Nodes
from kvgossip.tools.remote.reply import Reply

SAMPLE_KEYS = 32
"""How many keys of each range are read to learn their writers."""


class SessionStatus(Enum):
    """A node's response to a session token."""

    ACCEPTED = auto()
    BEHIND = auto()
    """The node lacks writes that the token covers."""
    FOREIGN = auto()
    """The token was signed with another cluster name or secret."""


class WatchStatus(Enum):
    """A node's response to a saved watch token."""

    RESUMABLE = auto()
    OUTDATED = auto()
    """The token belongs to this prefix, but the node cannot tell what has changed since."""
    FOREIGN = auto()
    """The token belongs to another prefix or another cluster."""


class _MarkerListing(msgspec.Struct):
    cluster_id: str
    mirrors: list[Marker]


def read_markers(client: Client, prefixes: Sequence[str]) -> tuple[str, list[Marker]]:
    """Return a node's cluster ID and at least its markers for ``prefixes``. Raises ``CommandError``."""
    prefix = common_prefix(prefixes) if prefixes else ""
    reply = client.request("GET", f"/v1/mirrors?{query_of({'prefix': raw(prefix)})}")
    if reply.status in (403, 404):  # a node forbids this to no account, but a proxy may allow only some paths
        raise CommandError(
            f"{client.url} does not serve /v1/mirrors, which a mirror needs; let the proxy forward that path"
        )
    try:
        listing = msgspec.json.decode(reply.check(200).body, type=_MarkerListing)
    except msgspec.DecodeError, UnicodeError:
        raise CommandError(f"{client.url} is not a kvgossip node; correct the URL") from None
    return listing.cluster_id, listing.mirrors


class Source:
    """A connection to one source node. Call ``sample`` first. The methods raise ``CommandError``."""

    def __init__(self, node: Nodes, destination: Nodes, prefixes: Sequence[str]) -> None:
        self.node = node
        self.client = Client(node)
        self._prefixes = prefixes
        self.check_usable()
        self.cluster_id, self.markers = read_markers(self.client, prefixes)
        self.empty_prefixes = list(prefixes)
        """The prefixes under which ``sample`` found no key."""
        self.ranges = find_ranges(node, destination, prefixes)
        self._session = NEW_SESSION
        self._awaited_sessions: list[str] = []
        """Earlier sessions with writes that this node lacks."""
        self._writers: set[str] = set()
        """The IDs of the nodes that wrote the values that ``sample`` read."""
        self._tombstones: set[Key] = set()
        """The keys of the latest ``read`` that the node reported as deleted."""

    @property
    def is_behind(self) -> bool:
        return bool(self._awaited_sessions)

    def check_usable(self) -> permissions.Permissions:
        return check_usable(self.client, permissions.Action.READ, self._prefixes)

    def sample(self) -> None:
        """Start the session, and read a few keys of each range to learn their writers."""
        self._join_session(NEW_SESSION)
        for kind, prefix in self.ranges:
            keys = [key for key, _ in islice(read_range(self.node, kind, prefix), SAMPLE_KEYS)]
            for result in self._get(keys):  # this also adds them to the session
                dots = [value["dot"] for value in result.get("siblings", [result]) if "dot" in value]
                self._writers.update(dot.partition("-")[0] for dot in dots)  # a dot is WRITER-COUNTER
            if keys:
                self.empty_prefixes = [
                    other
                    for other in self.empty_prefixes
                    if prefix.encode() not in with_binary_prefix(other.encode())
                ]

    def try_watch_token(self, token: str, stored_prefix: str) -> WatchStatus:
        if not token:
            return WatchStatus.FOREIGN
        query = {"watch": FLAG, "only-new": FLAG, "keys": FLAG, "wait": "0", "token": token}
        reply = self.client.request("GET", prefix_target("kv", raw(stored_prefix), query))
        if reply.problem == "bad-token":
            return WatchStatus.FOREIGN
        page = reply.check(200).json()
        resets = [event.get("reason") for event in page["events"] if event["event"] == "reset"]
        if RESET_OTHER_TARGET in resets:
            return WatchStatus.FOREIGN
        # An empty page that does not catch up means that the node lacks writes that the token covers.
        is_resumable = not resets and (page["events"] or page["present"])
        return WatchStatus.RESUMABLE if is_resumable else WatchStatus.OUTDATED

    def has_value_before(self, keys: Sequence[Key], wall_ms: int) -> bool:
        """Return True if one of the keys was last written before ``wall_ms``, and has no TTL to renew."""
        lasting = [each for each in self._get(keys) if each["status"] == 200 and "expires_ms" not in each]
        return any(float(result["stamp"]) < wall_ms for result in lasting if "stamp" in result)

    def has_any_writer(self, writers: Iterable[str]) -> bool:
        return any(writer in self._writers for writer in writers)

    def to_record(self) -> SourceRecord:
        sessions = [*self._awaited_sessions, self._session][-TOKENS_MAX:]
        return SourceRecord(sessions, self.cluster_id, has_markers=True)

    def resume_sessions(self, tokens: Sequence[str]) -> set[SessionStatus]:
        """Continue the saved sessions, which sets ``is_behind``. Return the statuses that occurred."""
        statuses = {token: self._join_session(token, may_wait=token == tokens[-1]) for token in tokens}
        self._awaited_sessions = [token for token in statuses if statuses[token] is SessionStatus.BEHIND]
        return set(statuses.values())

    def poll_caught_up(self) -> bool:
        """Ask a node that is behind whether it has the missing writes by now, and update ``is_behind``."""
        self._awaited_sessions = [
            token
            for token in self._awaited_sessions
            if self._join_session(token) is not SessionStatus.ACCEPTED
        ]
        return not self.is_behind

    def is_ahead_of(self, other: Client) -> bool:
        """Return True if another node of the cluster cannot serve all the writes that were read here."""
        return self._request_in_session(self._session, other, may_wait=True).status != 200

    def read(self, keys: Sequence[Key]) -> Iterator[KeyState]:
        """Yield the current state of each key, buffering one at a time."""
        return zip(keys, parse_get_results(self.node, keys, self._get(keys)), strict=True)

    def may_delete(self, key: Key) -> bool:
        """Return True if a key that the latest ``read`` found absent is really gone."""
        return not self.is_behind or self.has_tombstone(key)

    def has_tombstone(self, key: Key) -> bool:
        """Return True if the latest ``read`` found the key deleted, and not merely unknown."""
        return key in self._tombstones

    # -- requests

    def _join_session(self, token: str, *, may_wait: bool = False) -> SessionStatus:
        """Merge ``token`` into the current session, if the node accepts it."""
        reply = self._request_in_session(f"{self._session}, {token}", self.client, may_wait=may_wait)
        if reply.problem == "behind":
            return SessionStatus.BEHIND
        if reply.problem == "bad-token":
            return SessionStatus.FOREIGN
        self._session = reply.check(200).session or self._session
        return SessionStatus.ACCEPTED

    def _request_in_session(self, session: str, client: Client, *, may_wait: bool) -> Reply:
        """``may_wait`` allows a second for replication, since a healthy node always trails a busy peer."""
        wait_s = min(1.0, client.pool.timeout_s / 2) if may_wait else 0.0
        query = {"keys": FLAG, "limit": 1, "max-wait": f"{wait_s:.3f}"}
        target = prefix_target("kv", raw(self._prefixes[0]), query)
        return client.request("GET", target, headers={"Kv-Session": session})

    def _get(self, keys: Sequence[Key]) -> Iterator[Mapping[str, Any]]:
        """Yield the batch result of each key, and note its tombstone."""
        self._tombstones.clear()
        if not keys:
            return
        body = b"".join(encode_operation({"op": "get", **key_fields(key)}) for key in keys)
        for line in self.client.post_stream("/v1/batch", [body], session=self._session):
            result = json.loads(line)
            if "session" in result:  # the last line
                self._session = result["session"]
                continue
            if result.get("deleted"):
                self._tombstones.add(keys[result["line"] - 1])
            yield result


# -- the identity of the source


def resume_record(source: Source, record: SourceRecord) -> bool:
    """Continue from ``record``, and return whether the source is proven to be the recorded cluster.

    Raises ``CommandError`` if it is evidently another one.
    """
    _reject_other_cluster(source, record, source.resume_sessions(record.sessions))
    return _is_proven_same_cluster(source, record)


def check_separate_clusters(source: Source, destination: Nodes, prefixes: Sequence[str]) -> None:
    """Raise ``CommandError`` if ``destination`` is in the cluster of ``source``."""
    with closing(Client(destination)) as other:
        destination_id, _ = read_markers(other, prefixes)
    if source.cluster_id == destination_id:
        raise usage_error(
            f"{source.client.url} and {other.url} belong to the same cluster; correct --from or --to."
            " If one is a restored copy of the other, make it a separate cluster with `kvgossip rename`"
        )


def _reject_other_cluster(source: Source, record: SourceRecord, statuses: set[SessionStatus]) -> None:
    if record.cluster_id:
        if source.cluster_id != record.cluster_id:
            raise _other_cluster_error(source, "its cluster ID differs")
    elif SessionStatus.FOREIGN in statuses:
        raise _other_cluster_error(source, "its cluster name or secret differs")
    elif SessionStatus.BEHIND in statuses and not source.has_any_writer(record.writers):
        raise _other_cluster_error(source, "it lacks the writes that were mirrored")


def _is_proven_same_cluster(source: Source, record: SourceRecord) -> bool:
    if source.cluster_id == record.cluster_id:
        return True
    if not record.writers:  # no value has been mirrored yet
        return False
    if source.has_any_writer(record.writers):
        return True
    return source.try_watch_token(record.watch_token, source.ranges[0].prefix) is WatchStatus.RESUMABLE


def _other_cluster_error(source: Source, reason: str) -> CommandError:
    return CommandError(
        f"{source.client.url} seems to belong to a different cluster than the source that the state file"
        f" records: {reason}. Correct --from. To replace the mirrored keys with this cluster's, stop any"
        " other mirror of them and run with --once --accept-source",
        ExitCode.CONFLICT,
    )
