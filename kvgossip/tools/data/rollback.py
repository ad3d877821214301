"""``kvgossip restore --rollback``: roll a running cluster back to a backup by issuing new writes.

The keys of the backup and of the node are merge-joined in key order. A value that differs is put, and a key
without a value in the backup is deleted. A value that has expired since counts as absent. These are ordinary
writes with new timestamps, so every node accepts them, including partitioned nodes once they reconnect.

An ``mv`` key gets all its siblings back. They replace the values that this command has read, and a concurrent
write survives as another sibling. For a ``kv`` key the last write wins, as always.

The entire backup is verified before the first write. At the end, even after an error or Ctrl-C, the counts
are reported to the node, which logs them with the account name.
"""

import os
import sys
from collections import Counter
from collections.abc import Iterator, Sequence
from itertools import product
from typing import IO

from kvgossip.client import listings
from kvgossip.client.http.urls import query_of
from kvgossip.formats.text import pluralize
from kvgossip.model.causality.hlc import timestamp_ms
from kvgossip.model.crdt.entry import Entry
from kvgossip.model.crdt.expiry import CollectionExpiry
from kvgossip.model.crdt.mv_register import MvRegister
from kvgossip.model.ids import COLLECTIONS, Key, Kind, is_element, kind_of, make_key, name_of
from kvgossip.replica.reads.view import expiry_ms
from kvgossip.store.backup_format import About, BackupReader
from kvgossip.terminal.exit_code import CommandError, ExitCode
from kvgossip.terminal.humanize import format_time
from kvgossip.terminal.output import Listing, escape, print_note, require_confirmation
from kvgossip.terminal.progress import reporting_progress
from kvgossip.tools.data.key_writer import (
    CollectionTtls,
    KeyChange,
    KeyValues,
    WriteCounts,
    append_touches,
    apply_changes,
    collection_expiry_ms,
    in_batches,
    merge_join,
    plan_replace,
    plan_ttl_removals,
)
from kvgossip.tools.data.reconcile import ABSENT, Action, compare_keys
from kvgossip.tools.files.backup_input import (
    LiveValueReader,
    format_backup_time,
    opened_backup,
    partial_backup_warning,
    verify,
)
from kvgossip.tools.files.input_file import seekable
from kvgossip.tools.remote.client import Client, raw
from kvgossip.tools.remote.current_values import read_range
from kvgossip.tools.remote.databases import stored_prefixes
from kvgossip.tools.remote.expiry import node_time_ms
from kvgossip.tools.remote.nodes import Nodes


def roll_back(
    name: str,
    nodes: Nodes,
    *,
    prefix: str,
    kinds: Sequence[str],
    preview: Listing | None,
    needs_confirmation: bool,
    allow_other_cluster: bool,
    allow_partial: bool,
) -> ExitCode:
    """Roll back all keys under ``prefix``, or only list in ``preview`` what would change.

    ``allow_other_cluster`` accepts a backup of a different cluster. ``allow_partial`` accepts a backup of a
    node that may have lacked data.
    """
    counts = WriteCounts()
    unchanged_count = 0
    is_dry_run = preview is not None
    with opened_backup(name) as source, seekable(source) as file:
        header = verify(file).header
        _check_partial(header, allow_partial=is_dry_run or allow_partial)
        client = Client(nodes)
        _check_cluster(client, nodes, header, allow_other_cluster=is_dry_run or allow_other_cluster)
        now_ms = node_time_ms(client)
        selected_kinds = tuple(Kind[kind.upper()] for kind in kinds)
        prefixes = stored_prefixes(nodes, prefix)  # binary Redis keys are stored under a second prefix
        purged = PurgedValues(client, selected_kinds, prefixes, header.taken_ms)
        if needs_confirmation:  # the rollback compares again, so that the changes need not fit in memory
            backup = _Backup(file, now_ms, purged)
            _confirm(backup, _desired_values(backup, nodes, selected_kinds, prefixes), nodes, prefix)
            now_ms = node_time_ms(client)
        backup = _Backup(file, now_ms, purged)
        desired = _desired_values(backup, nodes, selected_kinds, prefixes)
        is_complete = False
        try:
            with reporting_progress(lambda: _describe_progress(counts)):
                for batch in in_batches(desired):
                    changes = _find_changes(nodes, batch, backup.collection_ttls)
                    unchanged_count += len(batch) - len(changes)
                    changes = purged.skip(changes)
                    apply_changes(nodes, changes, counts, preview=preview)
                    if not is_dry_run:
                        counts.failed += _remove_later_ttls(nodes, changes, backup.collection_ttls)
            is_complete = not counts.failed
        finally:
            if not is_dry_run:
                _log_rollback(nodes, prefix, counts, is_complete=is_complete)
    if preview is not None:
        preview.close()
    verb = "would put" if is_dry_run else "put"
    print(
        f"{verb} {pluralize(counts.put, 'key')} and delete{'' if is_dry_run else 'd'} {counts.delete:,};"
        f" {unchanged_count:,} unchanged since {format_backup_time(header)}; {counts.failed:,} failed",
        file=sys.stderr if is_dry_run else sys.stdout,
    )
    if counts.failed:
        return ExitCode.FAILURE
    return ExitCode.SKIPPED if purged.has_skipped else ExitCode.OK


def _confirm(backup: _Backup, desired: Iterator[KeyValues], nodes: Nodes, prefix: str) -> None:
    """Count the changes, and raise ``CommandError`` unless the user agrees to them."""
    counts = Counter(
        change.op
        for batch in in_batches(desired)
        for change in _find_changes(nodes, batch, backup.collection_ttls)
        if change.key not in backup.purged.keys_in_backup
    )
    scope = f"under the prefix {prefix}" if prefix else "in the whole cluster"
    require_confirmation(f"put {pluralize(counts['put'], 'key')} and delete {counts['delete']:,} {scope}")


def _describe_progress(counts: WriteCounts) -> str:
    return (
        f"rollback not finished (put at least {pluralize(counts.put, 'key')} and deleted at least"
        f" {counts.delete:,}); run it again to continue"
    )


def _log_rollback(nodes: Nodes, prefix: str, counts: WriteCounts, *, is_complete: bool) -> None:
    """Have the node log the rollback. A failure here is printed, and changes neither result nor exit code."""
    printable_prefix = os.fsencode(prefix).decode(errors="backslashreplace")
    query = query_of({"prefix": printable_prefix, "put": counts.put, "deleted": counts.delete})
    try:
        reply = Client(nodes).request("POST", f"/v1/rewinds?{query}{'' if is_complete else '&incomplete'}")
        if reply.status != 204:
            raise reply.to_command_error()
    except CommandError as error:
        if counts.put or counts.delete:
            print(f"kvgossip: the node has not logged this rollback: {escape(str(error))}", file=sys.stderr)


def _check_partial(header: About, *, allow_partial: bool) -> None:
    """Reject a partial backup, or warn if it is allowed. A rollback deletes the keys that it lacks."""
    if not header.partial_because:
        return
    message = f"{partial_backup_warning(header)}, and a rollback deletes every key that the backup lacks"
    if not allow_partial:
        raise CommandError(f"{message}. Check with --dry-run, and add --allow-partial to roll back anyway")
    print(f"kvgossip: {escape(message)}", file=sys.stderr)


def _check_cluster(client: Client, nodes: Nodes, header: About, *, allow_other_cluster: bool) -> None:
    """Reject a backup of a different cluster with ``CommandError``, or warn if it is allowed.

    With a mistaken URL, a rollback would delete every key that the backup lacks. The cluster name is compared
    as well as the ID, because a data directory that release 0.2.0 gave another cluster name has kept its ID.
    """
    status = client.read_status()
    name = status["cluster"]
    if (name, status["cluster_id"]) == (header.cluster, header.cluster_id):
        return
    message = f"{nodes} belongs to a different cluster than the backup"
    message += (
        f", though both are called {name}" if name == header.cluster else f": {name}, not {header.cluster}"
    )
    if not allow_other_cluster:
        raise CommandError(f"{message}. Correct --url, or add --other-cluster to write there anyway")
    print(f"kvgossip: {message}", file=sys.stderr)


# -- purged values


class PurgedValues:
    """Keeps a rollback from bringing back a purged value, such as a leaked password.

    A purge erases earlier values from a key's history, but not from backups. Call ``inspect`` for the entries
    of the backup, and then ``skip`` with the planned changes.
    """

    def __init__(self, client: Client, kinds: Sequence[Kind], prefixes: Sequence[str], taken_ms: int) -> None:
        """A purge before ``taken_ms``, the time of the backup, has left the values in the backup in place."""
        self._purged_until_ms: dict[Key, int] = {}
        self.keys_in_backup: set[Key] = set()
        """The keys whose values in the backup were purged."""
        self.has_skipped = False
        for kind, prefix in product(kinds, prefixes):
            if kind not in COLLECTIONS:  # sets and maps have no history
                purges = _read_purges(client, kind, prefix)
                self._purged_until_ms.update((key, at_ms) for key, at_ms in purges if at_ms >= taken_ms)

    def inspect(self, key: Key, entry: Entry) -> None:
        """Remember whether this entry of the backup holds a purged value. It must have a value."""
        if key in self._purged_until_ms and _oldest_value_ms(entry) <= self._purged_until_ms[key]:
            self.keys_in_backup.add(key)

    def skip(self, changes: Sequence[KeyChange]) -> list[KeyChange]:
        """Return the changes that restore no purged value, and list the others on stderr."""
        for change in changes:
            if change.key in self.keys_in_backup:
                self.has_skipped = True
                print_note(
                    f"skipped {name_of(change.key).decode()}, because its value in the backup was purged at"
                    f" {format_time(self._purged_until_ms[change.key])} UTC"
                )
        return [change for change in changes if change.key not in self.keys_in_backup]


def _oldest_value_ms(entry: Entry) -> int:
    if isinstance(entry, MvRegister):
        return min(timestamp_ms(sibling.timestamp) for sibling in entry.siblings if sibling.value is not None)
    return timestamp_ms(entry.timestamp)


def _read_purges(client: Client, kind: Kind, prefix: str) -> Iterator[tuple[Key, int]]:
    """Yield each purged key, with the time up to which its values were erased."""
    cursor = None
    while True:
        query = query_of({"prefix": raw(prefix), "cursor": cursor})
        page = client.request_json("GET", f"/v1/purges/{kind.name.lower()}?{query}")
        for purge in page["purges"]:
            yield make_key(kind, purge["key"].encode()), purge["purged_until_ms"]
        cursor = page["cursor"]
        if cursor is None:
            return


# -- comparing the backup with the node


class _Backup:
    """Reads a backup once, in key order."""

    def __init__(self, file: IO[bytes], now_ms: int, purged: PurgedValues) -> None:
        self._file = file
        self._now_ms = now_ms
        self.purged = purged
        self.collection_ttls: dict[Key, int] = {}
        """The expiry times of the sets and maps read so far. Each is known before its first element."""

    def read(self, kinds: Sequence[Kind], prefixes: Sequence[str]) -> Iterator[KeyValues]:
        """Yield the selected keys whose values have not expired."""
        raw_prefixes = tuple(map(os.fsencode, prefixes))
        now_ms = self._now_ms
        values_of = LiveValueReader(now_ms)
        self._file.seek(0)
        for rows in BackupReader(self._file.read).rows():
            for key, _, entry in rows:
                if isinstance(entry, CollectionExpiry) and (expires_ms := expiry_ms(entry.expiry, now_ms)):
                    self.collection_ttls[key] = expires_ms
                values = values_of(key, entry)
                if values and kind_of(key) in kinds and name_of(key).startswith(raw_prefixes):
                    self.purged.inspect(key, entry)
                    yield key, values


def _desired_values(
    backup: _Backup, nodes: Nodes, kinds: Sequence[Kind], prefixes: Sequence[str]
) -> Iterator[KeyValues]:
    """Yield each key with its values in the backup. A key that only the node has gets none."""
    node_keys = (
        (key, ()) for kind, prefix in product(kinds, prefixes) for key in _current_keys(nodes, kind, prefix)
    )
    for key, backup_values, _ in merge_join(backup.read(kinds, prefixes), node_keys, absent=()):
        yield key, backup_values


def _current_keys(nodes: Nodes, kind: Kind, prefix: str) -> Iterator[Key]:
    if kind in COLLECTIONS:
        return (key for key, _ in read_range(nodes, kind, prefix))
    names = Client(nodes).iterate(listings.keys(kind.name.lower(), raw(prefix)))
    return (make_key(kind, name.encode()) for name in names)


def _find_changes(nodes: Nodes, batch: Sequence[KeyValues], ttls: CollectionTtls) -> list[KeyChange]:
    """Read the keys from the node, and plan the writes for those that differ.

    Unlike ``write_differences``, this puts an element again if only its collection's TTL differs. The touch
    follows that put in the same batch, and the element appears in the preview and the counts.
    """
    wanted = [
        (key, ABSENT._replace(values=values, collection_expires_ms=collection_expiry_ms(ttls, key)))
        for key, values in batch
    ]
    differing = (pair for pair in compare_keys(wanted, nodes) if pair.action is not Action.KEEP)
    changes = [plan_replace(pair.key, pair.wanted.values, pair.current) for pair in differing]
    append_touches(changes, ttls)
    return changes


def _remove_later_ttls(nodes: Nodes, changes: Sequence[KeyChange], ttls: CollectionTtls) -> int:
    """Remove the TTL of restored collections that had none in the backup. Return how many failed.

    Putting an element leaves in place a TTL that its collection was given after the backup. This runs after
    the puts, because the node reports that TTL only with a live element.
    """
    restored = [change.key for change in changes if change.op == "put" and is_element(change.key)]
    permanent = [element for element in restored if not collection_expiry_ms(ttls, element)]
    counts = WriteCounts()
    apply_changes(nodes, plan_ttl_removals(nodes, permanent), counts, preview=None)
    return counts.failed
