"""Decides whether a source may feed a prefix at the destination, and records that there.

A mirror changes or deletes existing keys only under a prefix for which the destination has accepted its
source. The destination accepts a source if the first run only adds keys, or if the operator passes
``--accept-source``. It then stores a marker (``service/mirror_markers.py``), so the state file may be lost.
A mirror of release 0.5.0 left no marker, so a first run also compares the timestamps of the values that both
sides share. A copy is written after its original, so most of them must not be older at the destination.

A marker also lists the mirrors *upstream* of its source. A mirror is refused if:

* its destination is upstream of its source, as with swapped flags or a loop of any length;
* the destination has a marker of another source for an overlapping prefix;
* a marker at its source says that the operator has replaced it with a mirror in the other direction.

A running mirror also stops if the operator removes its marker. A session token tells that from a destination
node that has not received the marker yet.

A mirror writes its marker first and reads the others afterwards, so of two that start together, at least one
sees the other as soon as the markers have replicated. It repeats the check while it runs, and passes on
changes of the upstream list, which therefore travel around a loop until a mirror finds its destination.

The mirror cannot write at its source. To reverse a direction, it therefore leaves the old marker there, and
lists the old mirror as *replaced* in its own. Only ``--once --accept-source`` does that, or brings back a
replaced source. Otherwise, two services that keep the flag would take turns overwriting each other's data.

A state file without ``has_markers`` is from a mirror that ran at a node of release 0.5.0. Its record stands
in for the markers until the first run has stored them.
"""

from collections.abc import Iterable, Iterator, Sequence
from enum import Enum, auto
from heapq import nsmallest
from secrets import token_hex
from zlib import crc32

import msgspec
from msgspec.structs import replace

from kvgossip.client.http.session import NEW_SESSION
from kvgossip.client.http.urls import query_of
from kvgossip.model.database_names import with_binary_prefix
from kvgossip.model.ids import Key, name_of
from kvgossip.service.mirror_markers import AcceptedMirror, Marker, overlaps
from kvgossip.terminal.exit_code import CommandError, ExitCode
from kvgossip.tools.data.reconcile import Action
from kvgossip.tools.mirror.comparison import KeyRange, batched, compare_ranges, find_ranges
from kvgossip.tools.mirror.source import SAMPLE_KEYS, Source, WatchStatus, read_markers
from kvgossip.tools.mirror.source_record import SourceRecord
from kvgossip.tools.remote.batches import display_name, key_fields, send_batch
from kvgossip.tools.remote.client import Client, raw
from kvgossip.tools.remote.current_values import read_range
from kvgossip.tools.remote.nodes import Nodes
from kvgossip.tools.remote.reply import Reply

REPLACED_MAX = 16
"""How many replaced mirrors a marker inherits from the markers that it replaces."""


class Override(Enum):
    NONE = auto()
    ALL = auto()
    """``--accept-source``: overwrite the destination's keys, replace a source, or reverse a direction."""


class RivalMirrorError(CommandError):
    """Another mirror conflicts with this one, or it was retired. Only the operator can resolve that."""

    def __init__(self, message: str) -> None:
        super().__init__(message, ExitCode.CONFLICT)


class Acceptance:
    """The markers of one source node and one destination node. All methods raise ``CommandError``."""

    def __init__(
        self, source: Source, destination: Nodes, prefixes: Sequence[str], addresses: set[str]
    ) -> None:
        """``addresses`` are those of all destination nodes, by which a record may know the cluster."""
        self._addresses = addresses
        self._source = source
        self._destination_node = destination
        self.destination = Client(destination)
        self._prefixes = prefixes
        self.destination_id, self._at_destination = read_markers(self.destination, self._prefixes)
        self._at_source = source.markers
        self._replaced_without_marker: list[AcceptedMirror] = []
        self._session: str | None = None
        """A session at the destination that covers the markers, once this process has claimed them."""

    def continue_from(self, earlier: Acceptance) -> None:
        """After a reconnection, remember that the destination has already accepted this mirror."""
        if (earlier.destination_id, earlier._source.cluster_id) == (
            self.destination_id,
            self._source.cluster_id,
        ):
            self._session = earlier._session

    def check(self, override: Override, record: SourceRecord, *, is_proven: bool) -> None:
        """Raise unless the source may feed all prefixes. This writes nothing.

        ``is_proven`` says that the source is certainly the recorded one, and not merely consistent with it.
        """
        is_record_valid = bool(record.sessions) and not record.has_markers
        names_destination = record.names_destination(self.destination_id, self._addresses)
        if record.destination_id and not names_destination:
            is_record_valid = False
        if is_record_valid and names_destination:
            self._replaced_without_marker = list(record.replaced)
        for prefix in self._prefixes:
            self._check_rivals(prefix, override)
        self._check_not_retired()
        if override is not Override.NONE:
            return
        accepted = [marker.link.prefix for marker in self._own_markers("")]
        if is_record_valid and is_proven and names_destination:
            accepted += record.prefixes or ()
        for prefix in self._prefixes:
            doubt = None if prefix.startswith(tuple(accepted)) else self._find_doubt(prefix, accepted)
            if not doubt or (is_record_valid and self._seems_mirrored(prefix, record, is_proven=is_proven)):
                continue
            raise CommandError(
                f"{self._source.client.url} is not known to be the source of {prefix} at"
                f" {self.destination.url}, and {doubt}. Correct --from, --to or --prefix, or review the"
                " changes with --dry-run and run with --once --accept-source",
                ExitCode.CONFLICT,
            )

    def claim(self) -> None:
        """After ``check``, store the markers, and replace the conflicting mirrors."""
        known = {marker.link for marker in self._at_destination}
        markers = [self._plan_marker(prefix) for prefix in self._prefixes]
        rivals = {rival.link for prefix in self._prefixes for rival in self._other_markers(prefix)}
        for link in sorted(rivals):  # first, because the account may lack the permission on a wider prefix
            reply = self._send("DELETE", link)
            if reply.status == 403:
                raise CommandError(
                    f"destination: replacing the source of {link.prefix} needs the permission 'write"
                    f" {link.prefix}'; run once with a --to-token-file that has it, or correct --prefix"
                )
            reply.check(204, 404)
        for marker in markers:
            self._store(marker)
        try:
            self.recheck()
        except RivalMirrorError:  # nothing was copied yet, so leave no marker that would stop the right one
            for marker in markers:
                if marker.link not in known:
                    self._send("DELETE", marker.link).check(204, 404)
            raise
        self._session = self._request_in_session(NEW_SESSION).check(200).session

    def recheck(self) -> None:
        """Read the markers again, raise if the mirror must stop, and pass on changes upstream."""
        source_id, self._at_source = read_markers(self._source.client, self._prefixes)
        _check_same_id(self._source.client, source_id, self._source.cluster_id)
        destination_id, self._at_destination = read_markers(self.destination, self._prefixes)
        _check_same_id(self.destination, destination_id, self.destination_id)
        for prefix in self._prefixes:
            self._check_rivals(prefix, Override.NONE)
        self._check_not_retired()
        for prefix in self._prefixes:
            if self._own_marker(prefix) is None:
                raise CommandError(f"{self.destination.url} lacks the marker of {prefix}", ExitCode.UNHEALTHY)
            self._store(self._plan_marker(prefix))

    # -- other mirrors

    def _check_rivals(self, prefix: str, override: Override) -> None:
        if override is Override.ALL:
            return
        source_url, destination_url = self._source.client.url, self.destination.url
        if self._loop_links(prefix):
            raise RivalMirrorError(
                f"{source_url} receives {prefix} from the cluster of {destination_url}, so this mirror would"
                " close a loop. Check whether --from and --to are swapped. To reverse the direction, stop the"
                " other mirror and run with --once --accept-source"
            )
        if self._was_reversed(prefix):
            raise RivalMirrorError(
                f"the mirror of {prefix} from {source_url} was replaced by one in the other direction. To"
                " bring it back, stop that mirror and run with --once --accept-source"
            )
        for rival in self._other_markers(prefix):
            raise RivalMirrorError(
                f"{destination_url} receives {rival.link.prefix} from a different cluster"
                f" ({rival.link.source}, at {rival.source_url}). Correct --from, --to or --prefix. To replace"
                " that source, stop its mirror and run with --once --accept-source"
            )

    def _loop_links(self, prefix: str) -> list[AcceptedMirror]:
        """Return the mirrors that carry keys under ``prefix`` from the destination toward the source."""
        upstream = self._upstream(prefix, self._replaced(prefix))
        return [link for link in upstream if link.source == self.destination_id]

    def _was_reversed(self, prefix: str) -> bool:
        own = self._own_marker(prefix)
        own_ids = {marker.link.id for marker in ([own] if own else self._own_markers(prefix))}
        at_source = _overlapping(self._at_source, prefix)
        return any(link.id in own_ids for marker in at_source for link in marker.replaced)

    def _upstream(self, prefix: str, replaced: Iterable[AcceptedMirror]) -> tuple[AcceptedMirror, ...]:
        """Return the mirrors that feed the source, each narrowed to its overlap with ``prefix``."""
        replaced_ids = {link.id for link in replaced}
        links = {
            replace(link, prefix=max(link.prefix, prefix))
            for marker in _overlapping(self._at_source, prefix)
            if marker.link.id not in replaced_ids
            for link in (marker.link, *marker.upstream)
            if overlaps(link.prefix, prefix) and link.id not in replaced_ids
        }
        return tuple(sorted(links))

    def _replaced(self, prefix: str) -> list[AcceptedMirror]:
        covering = [marker for marker in self._own_markers(prefix) if prefix.startswith(marker.link.prefix)]
        recorded = [link for link in self._replaced_without_marker if prefix.startswith(link.prefix)]
        return recorded + [link for marker in covering for link in marker.replaced]

    # -- the destination's markers

    def _own_markers(self, prefix: str) -> list[Marker]:
        markers = _overlapping(self._at_destination, prefix)
        return [marker for marker in markers if marker.link.source == self._source.cluster_id]

    def _own_marker(self, prefix: str) -> Marker | None:
        return next((marker for marker in self._own_markers(prefix) if marker.link.prefix == prefix), None)

    def _other_markers(self, prefix: str) -> list[Marker]:
        markers = _overlapping(self._at_destination, prefix)
        return [marker for marker in markers if marker.link.source != self._source.cluster_id]

    def _check_not_retired(self) -> None:
        """Raise if a marker is missing at a node that has received it."""
        if not self._session or all(map(self._own_marker, self._prefixes)):
            return
        if self._request_in_session(self._session).status != 200:
            return
        _, self._at_destination = read_markers(self.destination, self._prefixes)  # it may just have caught up
        for prefix in self._prefixes:
            if self._own_marker(prefix) is None:
                raise RivalMirrorError(
                    f"{self.destination.url} no longer accepts this source for {prefix}, because the marker"
                    " was removed. To resume, run with --once --accept-source"
                )

    def _request_in_session(self, session: str) -> Reply:
        query = query_of({"prefix": raw(self._prefixes[0])})  # the session covers the markers of all prefixes
        return self.destination.request("GET", f"/v1/mirrors?{query}", headers={"Kv-Session": session})

    def _plan_marker(self, prefix: str) -> Marker:
        """Return the marker that the prefix should have, which replaces every conflicting mirror."""
        marker, rivals = self._own_marker(prefix), self._other_markers(prefix)
        overridden = [*(rival.link for rival in rivals), *self._loop_links(prefix)]
        if marker is None or overridden or self._was_reversed(prefix):
            inherited = [*(link for rival in rivals for link in rival.replaced), *self._replaced(prefix)]
            link = AcceptedMirror(prefix, self._source.cluster_id, token_hex(8))
            replaced = tuple(dict.fromkeys([*inherited[-REPLACED_MAX:], *overridden]))
            marker = Marker(link, self._source.client.url, replaced=replaced)
        return replace(marker, upstream=self._upstream(prefix, [*marker.replaced, *self._replaced(prefix)]))

    def _store(self, marker: Marker) -> None:
        if marker != self._own_marker(marker.link.prefix):
            self._send("PUT", marker.link, msgspec.json.encode(marker)).check(204)

    def _send(self, method: str, link: AcceptedMirror, body: bytes | None = None) -> Reply:
        query = query_of({"prefix": raw(link.prefix), "source": link.source})
        return self.destination.request(method, f"/v1/mirrors?{query}", body=body)

    # -- a prefix without a marker

    def _ranges(self, prefix: str) -> list[KeyRange]:
        return find_ranges(self._source.node, self._destination_node, [prefix])

    def _find_doubt(self, prefix: str, accepted: Sequence[str]) -> str | None:
        """Return why the keys outside the ``accepted`` prefixes do not look like a copy of the source's."""
        for key in self._find_keys(prefix, accepted, Action.CHANGE, Action.DELETE):
            name = display_name(key).replace("\t", " ")
            return f"would change or delete keys there, such as {name}"
        # Sample by hash, because neighboring keys are often rewritten together.
        shared = nsmallest(SAMPLE_KEYS, self._find_keys(prefix, accepted, Action.KEEP), key=crc32)
        times_ms = zip(
            _written_ms(self._source.client, shared), _written_ms(self.destination, shared), strict=True
        )
        is_older = [there < here for here, there in times_ms if here and there and here != there]
        if 2 * sum(is_older) > len(is_older):
            return "the values that both share are older there, as if --from and --to were swapped"
        return None

    def _find_keys(self, prefix: str, accepted: Sequence[str], *actions: Action) -> Iterator[Key]:
        """Yield the destination's keys outside the ``accepted`` prefixes that need one of ``actions``."""
        exempt = tuple(stored for known in accepted for stored in with_binary_prefix(known.encode()))
        destination = self._destination_node
        occupied = [
            key_range for key_range in self._ranges(prefix) if any(read_range(destination, *key_range))
        ]
        for key, action in compare_ranges(self._source.node, destination, occupied):
            if action in actions and not name_of(key).startswith(exempt):
                yield key

    def _seems_mirrored(self, prefix: str, record: SourceRecord, *, is_proven: bool) -> bool:
        """Return whether the data supports a record that leaves the source, prefix or destination in doubt.

        Release 0.5.0 saved neither of the last two. With a proven source, a prefix was mirrored if both sides
        share a value. Failing that, it was not if the destination lacks a value older than the record.
        The first prefix is also known by its watch token. In every other case, the source must know all of
        the destination's keys, as that release demanded.
        """
        if record.prefixes is not None and not prefix.startswith(tuple(record.prefixes)):
            return False
        source, ranges = self._source, self._ranges(prefix)
        lacks_old_value = has_unknown_key = False
        for batch in batched(compare_ranges(source.node, self._destination_node, ranges)):
            if is_proven and any(action is Action.KEEP for _, action in batch):
                return True
            differing = [key for key, action in batch if action is not Action.DELETE]
            if is_proven and not lacks_old_value:
                lacks_old_value = source.has_value_before(differing, record.watched_until_ms)
            for key, _ in source.read([key for key, action in batch if action is Action.DELETE]):
                has_unknown_key |= not source.has_tombstone(key)
        was_watched = source.try_watch_token(record.watch_token, ranges[0].prefix) is not WatchStatus.FOREIGN
        return not lacks_old_value and (not has_unknown_key or (is_proven and was_watched))


def _written_ms(client: Client, keys: Sequence[Key]) -> list[int]:
    """Return when each key was last written, or 0 if the node does not say."""
    results = send_batch(client, [{"op": "get", **key_fields(key)} for key in keys])
    return [int(result.get("stamp", "0").partition(".")[0]) for result in results]


def _overlapping(markers: Iterable[Marker], prefix: str) -> list[Marker]:
    return [marker for marker in markers if overlaps(marker.link.prefix, prefix)]


def _check_same_id(client: Client, cluster_id: str, expected: str) -> None:
    if cluster_id != expected:
        raise CommandError(f"{client.url} has changed its cluster ID", ExitCode.UNHEALTHY)
