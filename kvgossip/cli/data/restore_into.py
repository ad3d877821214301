"""``kvgossip restore --into``: the data directory of a node that continues from a backup.

It starts as another replica with the clock of the backup, so the other nodes bring it up to date, and what
was deleted meanwhile stays deleted. It is one more member of the cluster: what clients delete there is
deleted everywhere. Whoever only wants to try a backup has to know that before. So the command first says
which members the node will connect to, and asks if somebody sits at a terminal.

With another name for its cluster, the directory is the first of a new one. The name is part of all that nodes
prove to each other, so no node ever connects the two.
"""

import sys
import time
from collections.abc import Iterator
from dataclasses import replace
from pathlib import Path
from random import SystemRandom
from shlex import quote

from kvgossip.cli.files.backup_input import checked_rows, moment, opened_backup, warn_if_partial
from kvgossip.cli.terminal.exit_code import CommandError, ExitCode
from kvgossip.cli.terminal.humanize import counted
from kvgossip.cli.terminal.output import confirm
from kvgossip.errors import BackupError, EncodingError, StoreError
from kvgossip.model.cluster_identity import ClusterIdentity, ClusterRecord
from kvgossip.model.encoding.members import decode_member, encode_member
from kvgossip.model.member import MemberRow, MemberState
from kvgossip.node.lifecycle.bootstrap import META_RESTORED
from kvgossip.node.membership.cluster_check import META_CLUSTER
from kvgossip.node.membership.peer_registry import META_MEMBERS
from kvgossip.node.membership.seed_discovery import META_SEARCH, SearchRecord
from kvgossip.runtime.settings import Settings, SettingsError
from kvgossip.store.backup_format import BackupReader
from kvgossip.store.rocks.files import JOINED, SECRET
from kvgossip.store.rocks.restore import restore_directory

NAMED_MAX = 5
"""How many members are named."""

Records = dict[str, bytes]


def restore_into(name: str, path: Path, *, new_cluster: str | None, asks: bool) -> ExitCode:
    """Make the directory ``path`` of the backup ``name``. ``asks``: on a terminal, let a person decide.

    Raises ``CommandError``; then ``path`` is as it was.
    """
    with opened_backup(name) as file:
        reader = BackupReader(file.read)
        about = reader.about
        warn_if_partial(about)
        members = {} if new_cluster is not None else dict(_members(reader))
        if new_cluster is not None:
            records = _begin_cluster(reader, new_cluster)
        else:
            records = _continue_cluster(reader, members)
            _announce(name, path, about.cluster, list(members.values()))
            is_asked = asks and sys.stdin.isatty() and sys.stderr.isatty()
            if is_asked and not confirm("Restore as a member of this cluster?"):
                print("kvgossip: nothing was restored", file=sys.stderr)
                return ExitCode.FAILURE
        try:
            restore_directory(path, checked_rows(reader), records)
        except StoreError as error:
            raise CommandError(str(error)) from None
    print(
        f"restored {counted(reader.row_count, 'entry', 'entries')} into {path}, from cluster {about.cluster}"
        f" at {moment(about)}"
    )
    serve = f"kvgossip serve --data-dir {quote(str(path))}"
    if new_cluster is not None:
        (path / JOINED).unlink(missing_ok=True)  # a node was invited to another cluster here
        print(f"start the first node of the new cluster {new_cluster} with `{serve}` and your usual flags")
        return ExitCode.OK
    print(f"start the node with `{serve}` and your usual flags")
    if not (path / SECRET).exists():
        print(
            "backups do not contain the cluster secret: if the cluster has one, first copy it from another"
            f" node to {quote(str(path / SECRET))}, or add --secret-file"
        )
    if not members:
        print(
            "the backup is so old that its member list may be out of date, so the list was not restored:"
            " start the node with --seeds, unless all other nodes are lost"
        )
    return ExitCode.OK


def _announce(name: str, path: Path, cluster: str, members: list[MemberRow]) -> None:
    """Say what a node on the directory will be part of, and how to get a cluster of its own."""
    named = [f"{row.member.name} ({row.member.peer})" for row in members[:NAMED_MAX]]
    more = len(members) - len(named)
    whom = ", ".join(named) + (f" and {more} more" if more else "") if named else "the members at its --seeds"
    print(
        f"a node started on {path} will join cluster {cluster}: it will connect to {whom}, and its writes"
        " and deletes will replicate to the whole cluster",
        file=sys.stderr,
    )
    print(
        f"to create a separate cluster instead: kvgossip restore {quote(name)} --into {quote(str(path))}"
        f" --new-cluster {quote(f'{cluster}-copy')}",
        file=sys.stderr,
    )


# -- the records of the node


def _begin_cluster(reader: BackupReader, name: str) -> Records:
    """Those of the first node of a cluster called ``name``, which knows nobody."""
    try:
        Settings(cluster=name)
    except SettingsError as error:
        raise CommandError(f"new-{error}", ExitCode.USAGE) from None
    if name == reader.about.cluster:
        raise CommandError(
            f"the backup's cluster is also called {name}, so the two clusters could be merged by mistake:"
            " choose another name",
            ExitCode.USAGE,
        )
    rng = SystemRandom()
    born = ClusterIdentity.born(rng, wall_ms=int(time.time() * 1_000), digest_seed=rng.getrandbits(64))
    return {
        **_own(reader),
        META_CLUSTER: ClusterRecord(name, born).encode(),
        META_SEARCH: SearchRecord.SETTLED.value,
    }


def _continue_cluster(reader: BackupReader, members: dict[str, MemberRow]) -> Records:
    """Those of one more member of the cluster."""
    about = reader.about
    identity = ClusterIdentity.restored(bytes.fromhex(about.cluster_id), SystemRandom())
    return {
        **_own(reader),
        **{name: encode_member(row) for name, row in members.items()},
        META_CLUSTER: ClusterRecord(about.cluster, identity).encode(),
        META_RESTORED: b"\x01",
        META_SEARCH: SearchRecord.PARTED.value,
    }


def _own(reader: BackupReader) -> Records:
    """What a backup says of its node, but not of the members."""
    return {name: data for name, data in reader.own.items() if not name.startswith(META_MEMBERS)}


def _members(reader: BackupReader) -> Iterator[tuple[str, MemberRow]]:
    """The members by the names of their records. None of an old backup: some may have been forgotten since.

    One that was gone may be back since the backup: the node has to look for it.
    """
    about = reader.about
    if time.time() * 1_000 >= about.taken_ms + about.forget_after_ms:
        return
    for name, data in reader.own.items():
        if not name.startswith(META_MEMBERS):
            continue
        try:
            row = decode_member(data)
        except EncodingError as error:
            raise BackupError(f"a node record cannot be read: {error}") from None
        if row.standing.state in (MemberState.DOWN, MemberState.LEFT):
            row = replace(row, standing=replace(row.standing, state=MemberState.ALIVE), since_wall_ms=0)
        yield name, row
