"""Inspects and prepares the data directory of a stopped node, before it founds or joins a cluster."""

import os
from collections.abc import Mapping
from pathlib import Path
from typing import NamedTuple

from kvgossip.cli.flags.config_file import format_toml_value, read_config_file
from kvgossip.cli.flags.remembered import read_flags, write_flags
from kvgossip.model.cluster_identity import ClusterRecord, ClusterSecret
from kvgossip.model.ids import Key
from kvgossip.model.ledger_row import ROW_PREFIX
from kvgossip.replica.membership.local_cluster import META_CLUSTER
from kvgossip.replica.membership.peer_registry import META_MEMBERS
from kvgossip.security.files import write_atomically
from kvgossip.store.directory.checks import has_database
from kvgossip.store.directory.files import SETTINGS
from kvgossip.store.sqlite.opening import open_directory
from kvgossip.store.sqlite.store import SqliteStore
lazy from kvgossip.cli.flags.data_directory import make_private


class StoredNode(NamedTuple):
    """The defaults describe a directory in which no node has run."""

    cluster: str | None = None
    has_rows: bool = False
    has_members: bool = False
    has_replicated_accounts: bool = False
    cluster_id: bytes = b""


def inspect_directory(path: Path) -> StoredNode:
    """Raises ``StoreError``, also if a node is running there."""
    if not has_database(path):
        return StoredNode()
    records: list[ClusterRecord] = []

    def find_digest_seed(store: SqliteStore) -> int:
        """Return the hash seed that the store needs in order to open, and keep the cluster record."""
        stored = store.get_meta(META_CLUSTER)
        if stored is None:
            return ClusterSecret.derive("").digest_seed
        record = ClusterRecord.decode(stored)
        records.append(record)
        return record.identity.digest_seed

    # If rows were lost, the node must still learn of that at its next start, so keep the marker.
    store = open_directory(path, find_digest_seed, keeps_data_loss_marker=True)
    try:
        return StoredNode(
            records[0].name if records else None,
            cluster_id=records[0].identity.id if records else b"",
            has_rows=store.tree.root.row_count > 0,
            has_members=next(iter(store.scan_meta(META_MEMBERS)), None) is not None,
            has_replicated_accounts=bool(
                store.scan(Key(ROW_PREFIX), Key(ROW_PREFIX + b"\xff"), rows_max=1, bytes_max=1)
            ),
        )
    finally:
        store.close()


def read_settings(file: Path) -> dict[str, object]:
    """Return the values in a settings file of the data directory, if it exists. Raises ``CommandError``."""
    values = read_config_file(file) if os.path.exists(file) else {}
    return {".".join(path): value for path, value in values.items()}


def save_settings(file: Path, origin: str, settings: Mapping[str, object]) -> None:
    """Update a settings file of the data directory, and forget the flags that would override ``settings``.

    ``origin`` follows "Written". Raises ``OSError`` or ``CommandError``.
    """
    flags = read_flags(file.parent)
    write_flags(file.parent, {path: value for path, value in flags.items() if path[0] not in settings})
    lines = [f"# Written {origin}. Flags, variables and a --config file take precedence."]
    for key, value in {**read_settings(file), **settings}.items():
        lines.append(f"{key} = {format_toml_value(tuple(value) if isinstance(value, list) else value)}")
    write_atomically(file, "".join(f"{line}\n" for line in lines).encode())


def save_profile(path: Path, origin: str, profile: str) -> None:
    """Make the cluster's profile that of the directory. Raises ``OSError`` or ``CommandError``."""
    if profile != read_flags(path).get(("profile",), read_settings(path / SETTINGS).get("profile", "lan")):
        make_private(path)
        save_settings(path / SETTINGS, origin, {"profile": profile})
