"""``kvgossip restore --rewind``: bring a running cluster back to the state of a backup, as new writes.

Keys of the backup and of the node are walked over together, in order. A value that differs is put, and a key
that has no value in the backup is deleted. A value that has expired meanwhile counts as none. All of that are
ordinary writes with new stamps, so every node takes them, and a cluster that is cut off does so later.

An ``mv`` key gets all its siblings back. They replace what this command has read. A value that somebody else
writes meanwhile stays beside them. In ``kv`` the later write wins, as always.

The whole backup is checked before the first write. At the end, also after an error or Ctrl-C, the counts are
reported to the node, which logs them with the account.
"""

import os
import sys
from collections.abc import Iterator, Sequence
from heapq import merge
from itertools import groupby
from operator import itemgetter
from typing import IO

from kvgossip.cli.client.client import Client, raw
from kvgossip.cli.client.current_values import read_current_values, read_range
from kvgossip.cli.client.expiry import node_time_ms
from kvgossip.cli.data.key_writer import (
    KeyChange,
    KeyValues,
    WriteCounts,
    apply_changes,
    in_batches,
    plan_replace,
)
from kvgossip.cli.files.backup_input import (
    LiveValueReader,
    format_backup_time,
    opened_backup,
    partial_backup_warning,
    verify,
)
from kvgossip.cli.files.input_file import seekable
from kvgossip.cli.flags.nodes import Nodes
from kvgossip.cli.terminal.exit_code import CommandError, ExitCode
from kvgossip.cli.terminal.humanize import pluralize
from kvgossip.cli.terminal.output import Listing, escape
from kvgossip.client import listings
from kvgossip.client.http.urls import query_of
from kvgossip.model.ids import COLLECTIONS, Key, Kind, kind_of, make_key, name_of
from kvgossip.store.backup_format import About, BackupReader


def rewind(
    name: str,
    nodes: Nodes,
    *,
    prefix: str,
    kinds: Sequence[str],
    preview: Listing | None,
    allow_other_cluster: bool,
    allow_partial: bool,
) -> ExitCode:
    """Change all keys that begin with ``prefix``; with a ``preview``, only list what would change.

    ``may_differ``: write to another cluster than that of the backup, too. ``may_be_partial``: accept a backup
    that was taken of a node that may have lacked data.
    """
    counts, unchanged_count, is_dry_run = WriteCounts(), 0, preview is not None
    with opened_backup(name) as source, seekable(source) as file:
        header = verify(file).header
        _check_partial(header, allow_partial=is_dry_run or allow_partial)
        file.seek(0)
        client = Client(nodes)
        _check_cluster(client, nodes, header, allow_other_cluster=is_dry_run or allow_other_cluster)
        now_ms = node_time_ms(client)
        selected_kinds = tuple(Kind[kind.upper()] for kind in kinds)
        raw_prefix = os.fsencode(prefix)
        saved = _backup_keys(file, raw_prefix, selected_kinds, now_ms)
        current = ((key, ()) for kind in selected_kinds for key in _current_keys(nodes, kind, prefix))
        is_complete = False
        try:
            for batch in in_batches(_union(saved, current)):
                changes = _find_changes(nodes, batch)
                unchanged_count += len(batch) - len(changes)
                apply_changes(nodes, changes, counts, preview=preview)
            is_complete = not counts.failed
        finally:
            if not is_dry_run:
                _log_rewind(nodes, prefix, counts, is_complete=is_complete)
    if preview is not None:
        preview.close()
    verb = "would put" if is_dry_run else "put"
    print(
        f"{verb} {pluralize(counts.put, 'key')} and delete{'' if is_dry_run else 'd'} {counts.delete:,};"
        f" {unchanged_count:,} unchanged since {format_backup_time(header)}; {counts.failed:,} failed",
        file=sys.stderr if is_dry_run else sys.stdout,
    )
    return ExitCode.FAILURE if counts.failed else ExitCode.OK


def _log_rewind(nodes: Nodes, prefix: str, counts: WriteCounts, *, is_complete: bool) -> None:
    """Have the node log the rewind. A failure here is printed, and changes neither result nor exit code."""
    printable_prefix = os.fsencode(prefix).decode(errors="backslashreplace")
    query = query_of({"prefix": printable_prefix, "put": counts.put, "deleted": counts.delete})
    try:
        reply = Client(nodes).request("POST", f"/v1/rewinds?{query}{'' if is_complete else '&incomplete'}")
        if reply.status != 204 and reply.problem != "unknown-path":  # release 0.3.0 logs no rewinds
            raise reply.to_command_error()
    except CommandError as error:
        if counts.put or counts.delete:
            print(f"kvgossip: the node has not logged this rewind: {escape(str(error))}", file=sys.stderr)


def _check_partial(header: About, *, allow_partial: bool) -> None:
    """Raise ``CommandError`` if the backup may lack keys, or only say so. A rewind deletes those keys."""
    if not header.partial_because:
        return
    message = f"{partial_backup_warning(header)}, and a rewind deletes every key that the backup lacks"
    if not allow_partial:
        raise CommandError(f"{message}. Check with --dry-run, and add --allow-partial to rewind anyway")
    print(f"kvgossip: {escape(message)}", file=sys.stderr)


def _check_cluster(client: Client, nodes: Nodes, header: About, *, allow_other_cluster: bool) -> None:
    """Raise ``CommandError`` if the node is of another cluster than the backup, or only say so.

    A rewind there deletes every key that the backup lacks, and somebody may have mistaken the URL. The name
    counts, too: release 0.2.0 kept the identity of a directory that got another one.
    """
    status = client.request_json("GET", "/v1/status")
    name = status.get("cluster")
    if (name, status.get("cluster_id")) == (header.cluster, header.cluster_id):
        return
    message = f"{nodes} belongs to a different cluster than the backup"
    message += (
        f", though both are called {name}" if name == header.cluster else f": {name}, not {header.cluster}"
    )
    if not allow_other_cluster:
        raise CommandError(f"{message}. Correct --url, or add --other-cluster to write there anyway")
    print(f"kvgossip: {message}", file=sys.stderr)


# -- what was, and what is


def _backup_keys(file: IO[bytes], prefix: bytes, kinds: Sequence[Kind], now_ms: int) -> Iterator[KeyValues]:
    """The keys of the backup that would have a value now."""
    values_of = LiveValueReader(now_ms)
    for rows in BackupReader(file.read).rows():
        for key, _, entry in rows:
            values = values_of(key, entry)
            if values and kind_of(key) in kinds and name_of(key).startswith(prefix):
                yield key, values


def _current_keys(nodes: Nodes, kind: Kind, prefix: str) -> Iterator[Key]:
    """The keys that the node has now, in order."""
    if kind in COLLECTIONS:
        return (key for key, _ in read_range(nodes, kind, prefix))
    names = Client(nodes).iterate(listings.keys(kind.name.lower(), raw(prefix)))
    return (make_key(kind, name.encode()) for name in names)


def _union(saved: Iterator[KeyValues], current: Iterator[KeyValues]) -> Iterator[KeyValues]:
    """Every key of either, in order, once. ``merge`` keeps the order of its arguments: the backup's wins."""
    by_key = itemgetter(0)
    for _, group in groupby(merge(saved, current, key=by_key), key=by_key):
        yield next(group)


def _find_changes(nodes: Nodes, batch: Sequence[KeyValues]) -> list[KeyChange]:
    """Read the keys, and say what is to be done for those that differ."""
    current_values = read_current_values(nodes, [key for key, _ in batch])
    return [
        plan_replace(key, values, current)
        for (key, values), current in zip(batch, current_values, strict=True)
        if set(current.values) != set(values)
    ]
