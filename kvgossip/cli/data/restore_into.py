"""``kvgossip restore --into``: create a node's data directory from a backup.

The node starts as a new replica with the backup's node clock, so its peers bring it up to date, and keys
deleted since the backup stay deleted. It is a full member of the original cluster: a delete on it replicates
everywhere. That would surprise a user who only wants to test a backup, so the command first lists the members
that the node will contact, and asks for confirmation on a terminal.

With ``--new-cluster``, the directory starts a separate cluster. The cluster name is part of peer
authentication, so the two clusters can never connect.
"""

import sys
import time
from collections.abc import Iterator
from dataclasses import replace
from pathlib import Path
from random import SystemRandom
from shlex import quote

from kvgossip.cli.host.stored_node import save_profile
from kvgossip.errors import BackupError, EncodingError, StoreError
from kvgossip.formats.text import pluralize
from kvgossip.model.cluster_identity import ClusterIdentity, ClusterRecord
from kvgossip.model.encoding.members import decode_member, encode_member
from kvgossip.model.ledger_row import ROW_PREFIX
from kvgossip.model.member import AccountMode, MemberRow, MemberState, SuspensionCause
from kvgossip.replica.bootstrap.phases import META_RESTORED
from kvgossip.replica.membership.handshake import META_ACCOUNTS, encode_account_mode
from kvgossip.replica.membership.local_cluster import META_CLUSTER, stored_digest_seed
from kvgossip.replica.membership.peer_registry import META_MEMBERS
from kvgossip.replica.membership.seed_discovery import META_DISCOVERY, DiscoveryRecord
from kvgossip.runtime.reserved_tags import profile_of
from kvgossip.runtime.settings import Settings, SettingsError
from kvgossip.store.backup_format import BackupReader, BackupRow
from kvgossip.store.directory.files import JOINED, SECRET, SECURITY
from kvgossip.store.sqlite.restore import restore_directory
from kvgossip.terminal.exit_code import CommandError, ExitCode
from kvgossip.terminal.output import confirm
from kvgossip.tools.files.backup_input import checked_rows, format_backup_time, opened_backup, warn_if_partial

LISTED_MEMBERS_MAX = 5

type MetadataRecords = dict[str, bytes]


def restore_into(name: str, path: Path, *, new_cluster: str | None, needs_confirmation: bool) -> ExitCode:
    """Restore the backup ``name`` into ``path``, prompting on a terminal if ``needs_confirmation``.

    Raises ``CommandError``, and then leaves ``path`` unchanged.
    """
    has_accounts = False

    def inspect(rows: list[BackupRow]) -> list[BackupRow]:
        nonlocal has_accounts
        has_accounts = has_accounts or any(row.key.startswith(ROW_PREFIX) for row in rows)
        return rows

    with opened_backup(name) as file:
        reader = BackupReader(file.read)
        header = reader.about
        warn_if_partial(header)
        profile = _profile(reader)
        members = {} if new_cluster is not None else dict(_members(reader))
        if new_cluster is not None:
            records = _new_cluster_metadata(reader, new_cluster)
        else:
            records = _member_metadata(reader, members)
            _announce(name, path, header.cluster, list(members.values()))
            should_prompt = needs_confirmation and sys.stdin.isatty() and sys.stderr.isatty()
            if should_prompt and not confirm("Restore as a member of this cluster?"):
                print("kvgossip: nothing was restored", file=sys.stderr)
                return ExitCode.FAILURE
        try:
            restore_directory(path, map(inspect, checked_rows(reader)), records, stored_digest_seed)
        except StoreError as error:
            raise CommandError(str(error)) from None
    print(
        f"restored {pluralize(reader.row_count, 'entry', 'entries')} into {path},"
        f" from cluster {header.cluster} at {format_backup_time(header)}"
    )
    if has_accounts:
        sync = (
            "" if new_cluster is not None else "it has synced with a surviving member or, if there is none, "
        )
        print(
            "the backup holds replicated accounts, which may have been revoked since: the node accepts them"
            f" only after {sync}you run `kvgossip account confirm` as a new account from its --accounts file"
        )
    serve = f"kvgossip serve --data-dir {quote(str(path))}"
    if profile is not None:
        try:
            save_profile(path, "by `kvgossip restore`", profile)
        except CommandError, OSError:  # the data is restored, and a flag does as well
            serve += f" --profile {profile}"
    if new_cluster is not None:
        (path / JOINED).unlink(missing_ok=True)  # left by an invitation to another cluster
        print(f"start the first node of the new cluster {new_cluster} with `{serve}` and your usual flags")
        return ExitCode.OK
    print(f"start the node with `{serve}` and your usual flags")
    if not (path / SECRET).exists():
        print(
            "backups do not contain the cluster secret: if the cluster has one, first copy it from another"
            f" node to {quote(str(path / SECRET))}, or add --secret-file; if `kvgossip init` set it up, copy"
            f" the directory {SECURITY} too"
        )
    if not members:
        print(
            "the backup is so old that its member list may be out of date, so the list was not restored:"
            " start the node with --seeds and, if all other nodes are lost, then run"
            " `kvgossip declare-complete`"
        )
    return ExitCode.OK


def _announce(name: str, path: Path, cluster: str, members: list[MemberRow]) -> None:
    """Explain which cluster the node will join, and how to create a separate one instead."""
    members = [row for row in members if row.claim.state is not MemberState.FORGOTTEN]
    listed = [f"{row.member.name} ({row.member.peer})" for row in members[:LISTED_MEMBERS_MAX]]
    more = len(members) - len(listed)
    peers = (
        ", ".join(listed) + (f" and {more} more" if more else "") if listed else "the members at its --seeds"
    )
    print(
        f"a node started on {path} will join cluster {cluster}: it will connect to {peers}, and its writes"
        " and deletes will replicate to the whole cluster",
        file=sys.stderr,
    )
    print(
        f"to create a separate cluster instead: kvgossip restore {quote(name)} --into {quote(str(path))}"
        f" --new-cluster {quote(f'{cluster}-copy')}",
        file=sys.stderr,
    )


# -- metadata records


def _new_cluster_metadata(reader: BackupReader, name: str) -> MetadataRecords:
    """Return the metadata for the first node of a new cluster called ``name``.

    ``SETTLED`` commits the node to this cluster. A new node would otherwise join the first cluster with data
    that it finds at its seeds (``replica/membership/seed_discovery.py``).
    """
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
    identity = ClusterIdentity.generate(
        rng, wall_ms=int(time.time() * 1_000), digest_seed=rng.getrandbits(64)
    )
    return {
        **_node_metadata(reader),
        META_CLUSTER: ClusterRecord(name, identity).encode(),
        META_DISCOVERY: DiscoveryRecord.SETTLED.value,
    }


def _member_metadata(reader: BackupReader, members: dict[str, MemberRow]) -> MetadataRecords:
    """Return the metadata for an additional member of the backup's cluster.

    ``META_RESTORED`` makes the node catch up with a peer, if there is one, before it serves clients. The
    discovery state ``RESTORED`` keeps it from admitting its seeds as new members, in case the backup is only
    being tested (``replica/membership/seed_discovery.py``).
    """
    header = reader.about
    identity = ClusterIdentity.restored(bytes.fromhex(header.cluster_id), SystemRandom())
    return {
        **_node_metadata(reader),
        **{name: encode_member(row) for name, row in members.items()},
        META_CLUSTER: ClusterRecord(header.cluster, identity).encode(),
        META_RESTORED: b"\x01",
        META_DISCOVERY: DiscoveryRecord.RESTORED.value,
    }


def _node_metadata(reader: BackupReader) -> MetadataRecords:
    """Return the backup's metadata records, excluding the member table, and mark its accounts as outdated."""
    records = {name: data for name, data in reader.meta.items() if not name.startswith(META_MEMBERS)}
    return {**records, META_ACCOUNTS: encode_account_mode(AccountMode.UNKNOWN, SuspensionCause.BACKUP)}


def _members(reader: BackupReader) -> Iterator[tuple[str, MemberRow]]:
    """Yield the backup's members, keyed by metadata record name.

    A backup older than ``--forget-after`` yields no members, because it could bring back members that the
    cluster has since removed. Members that were down or had left are marked alive, so that the node tries to
    contact them in case they have returned.
    """
    header = reader.about
    if time.time() * 1_000 >= header.taken_ms + header.forget_after_ms:
        return
    for name, data in reader.meta.items():
        if not name.startswith(META_MEMBERS):
            continue
        row = _decode_member(data)
        if row.claim.state in (MemberState.DOWN, MemberState.LEFT):
            row = replace(row, claim=replace(row.claim, state=MemberState.ALIVE), since_wall_ms=0)
        yield name, row


def _profile(reader: BackupReader) -> str | None:
    """Return the profile that the backup's node announced in its member record, if this release knows it."""
    data = reader.meta.get(f"{META_MEMBERS}{reader.about.replica}")
    profile = None if data is None else profile_of(_decode_member(data).member)
    return profile if profile in ("lan", "wan") else None


def _decode_member(data: bytes) -> MemberRow:
    try:
        return decode_member(data)
    except EncodingError as error:
        raise BackupError(f"a node record cannot be read: {error}") from None
