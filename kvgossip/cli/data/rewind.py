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
from kvgossip.cli.client.current_values import read_present, read_range
from kvgossip.cli.client.expiry import wall_ms
from kvgossip.cli.data.key_writer import Counts, KeyChange, Wanted, carry_out, in_parts, replace
from kvgossip.cli.files.backup_input import ValuesOf, moment, opened_backup, verify, why_partial
from kvgossip.cli.files.input_file import seekable
from kvgossip.cli.flags.nodes import Nodes
from kvgossip.cli.terminal.exit_code import CommandError, ExitCode
from kvgossip.cli.terminal.humanize import counted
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
    may_differ: bool,
    may_be_partial: bool,
) -> ExitCode:
    """Change all keys that begin with ``prefix``; with a ``preview``, only list what would change.

    ``may_differ``: write to another cluster than that of the backup, too. ``may_be_partial``: accept a backup
    that was taken of a node that may have lacked data.
    """
    counts, same_count, is_dry = Counts(), 0, preview is not None
    with opened_backup(name) as given, seekable(given) as file:
        about = verify(file).about
        _check_partial(about, may_be_partial=is_dry or may_be_partial)
        file.seek(0)
        client = Client(nodes)
        _check_cluster(client, nodes, about, may_differ=is_dry or may_differ)
        now_ms = wall_ms(client)
        numbers = tuple(Kind[kind.upper()] for kind in kinds)
        raw_prefix = os.fsencode(prefix)
        saved = _saved(file, raw_prefix, numbers, now_ms)
        present = ((key, ()) for kind in numbers for key in _list(nodes, kind, prefix))
        is_complete = False
        try:
            for wanted in in_parts(_union(saved, present)):
                changes = _find_changes(nodes, wanted)
                same_count += len(wanted) - len(changes)
                carry_out(nodes, changes, counts, preview=preview)
            is_complete = not counts.failed
        finally:
            if not is_dry:
                _report(nodes, prefix, counts, is_complete=is_complete)
    if preview is not None:
        preview.close()
    would = "would put" if is_dry else "put"
    print(
        f"{would} {counted(counts.put, 'key')} and delete{'' if is_dry else 'd'} {counts.delete:,};"
        f" {same_count:,} unchanged since {moment(about)}; {counts.failed:,} failed",
        file=sys.stderr if is_dry else sys.stdout,
    )
    return ExitCode.FAILURE if counts.failed else ExitCode.OK


def _report(nodes: Nodes, prefix: str, counts: Counts, *, is_complete: bool) -> None:
    """Have the node log the rewind. A failure here is printed, and changes neither result nor exit code."""
    shown = os.fsencode(prefix).decode(errors="backslashreplace")
    query = query_of({"prefix": shown, "put": counts.put, "deleted": counts.delete})
    try:
        reply = Client(nodes).request("POST", f"/v1/rewinds?{query}{'' if is_complete else '&incomplete'}")
        if reply.status != 204 and reply.problem != "unknown-path":  # release 0.3.0 logs no rewinds
            raise reply.refusal()
    except CommandError as error:
        if counts.put or counts.delete:
            print(f"kvgossip: the node has not logged this rewind: {escape(str(error))}", file=sys.stderr)


def _check_partial(about: About, *, may_be_partial: bool) -> None:
    """Raise ``CommandError`` if the backup may lack keys, or only say so. A rewind deletes those keys."""
    if not about.partial_because:
        return
    found = f"{why_partial(about)}, and a rewind deletes every key that the backup lacks"
    if not may_be_partial:
        raise CommandError(f"{found}. Check with --dry-run, and add --allow-partial to rewind anyway")
    print(f"kvgossip: {escape(found)}", file=sys.stderr)


def _check_cluster(client: Client, nodes: Nodes, about: About, *, may_differ: bool) -> None:
    """Raise ``CommandError`` if the node is of another cluster than the backup, or only say so.

    A rewind there deletes every key that the backup lacks, and somebody may have mistaken the URL. The name
    counts, too: release 0.2.0 kept the identity of a directory that got another one.
    """
    status = client.expect("GET", "/v1/status")
    name = status.get("cluster")
    if (name, status.get("cluster_id")) == (about.cluster, about.cluster_id):
        return
    found = f"{nodes} belongs to a different cluster than the backup"
    found += f", though both are called {name}" if name == about.cluster else f": {name}, not {about.cluster}"
    if not may_differ:
        raise CommandError(f"{found}. Correct --url, or add --other-cluster to write there anyway")
    print(f"kvgossip: {found}", file=sys.stderr)


# -- what was, and what is


def _saved(file: IO[bytes], prefix: bytes, kinds: Sequence[Kind], now_ms: int) -> Iterator[Wanted]:
    """The keys of the backup that would have a value now."""
    values_of = ValuesOf(now_ms)
    for rows in BackupReader(file.read).rows():
        for key, _, entry in rows:
            values = values_of(key, entry)
            if values and kind_of(key) in kinds and name_of(key).startswith(prefix):
                yield key, values


def _list(nodes: Nodes, kind: Kind, prefix: str) -> Iterator[Key]:
    """The keys that the node has now, in order."""
    if kind in COLLECTIONS:
        return (key for key, _ in read_range(nodes, kind, prefix))
    names = Client(nodes).iterate(listings.keys(kind.name.lower(), raw(prefix)))
    return (make_key(kind, name.encode()) for name in names)


def _union(saved: Iterator[Wanted], present: Iterator[Wanted]) -> Iterator[Wanted]:
    """Every key of either, in order, once. ``merge`` keeps the order of its arguments: the backup's wins."""
    by_key = itemgetter(0)
    for _, same in groupby(merge(saved, present, key=by_key), key=by_key):
        yield next(same)


def _find_changes(nodes: Nodes, wanted: Sequence[Wanted]) -> list[KeyChange]:
    """Read the keys, and say what is to be done for those that differ."""
    found = read_present(nodes, [key for key, _ in wanted])
    return [
        replace(key, values, present)
        for (key, values), present in zip(wanted, found, strict=True)
        if set(present.values) != set(values)
    ]
