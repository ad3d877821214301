"""Routes each client operation to the code that stages it, after disk space and version checks.

To *stage* a change is to add it to the next group commit. Two checks can reject a change first:

* Disk space. A full disk allows only deleting a key, set or map, and switching version history off.
* Peer versions, during a rolling upgrade. ``feature_rejection()`` returns a rejection if some member is too
  old for counters, sets and maps, and ``feature_rejection(HISTORY_SINCE)`` if one is too old for history.
"""

from collections.abc import Sequence

from kvgossip.config import HISTORY_SINCE
from kvgossip.errors import CorruptRowError, EncodingError
from kvgossip.model.database_names import RESERVED_PREFIX
from kvgossip.model.ids import Kind
from kvgossip.node.components import Components
from kvgossip.node.database_marker import MARKER_KEY, MARKER_WRITE, is_prefix_in_use
from kvgossip.node.interface.effects import Now
from kvgossip.node.interface.results import Rejected, WriteOutcome
from kvgossip.node.read_path.staged_store import StagedStore
from kvgossip.node.write_path.committed_rows import RowReader
from kvgossip.node.write_path.datatypes.routing import stage_increment_or_expiry, stage_write
from kvgossip.node.write_path.operations import (
    Change,
    DropCollection,
    Increment,
    Purge,
    SetPolicy,
    Touch,
    Write,
)
from kvgossip.node.write_path.staging_area import NO_PREFETCH, PrefetchedRows

_NAME_OFFSET = 1
"""A key consists of one byte for its kind (data type), followed by its name."""
_LAST_LEGACY_KIND = int(Kind.MV)
"""The last key kind that release 0.2.0 supports. Later kinds, such as sets, need the version check."""


def stage_changes(
    components: Components, changes: Sequence[Change], prefetched: PrefetchedRows, now: Now
) -> list[WriteOutcome]:
    """Stage changes in order. Each succeeds or fails alone. ``now`` must be corrected for clock skew.

    ``prefetched`` has the current rows of the keys, read in one batch. A write under a prefix with a history
    policy goes through the history recorder, which keeps the key's earlier versions.
    """
    group_commit, history_prefixes = components.group_commit, components.policy_table.policies.prefixes
    seed, disk_full = group_commit.digest_seed, components.admission.disk_full_rejection()
    outcomes: list[WriteOutcome] = []
    has_passed_version_check = False  # one success suffices for all puts and deletes in ``changes``
    for write in changes:  # any kind of change, not only a ``Write``
        try:
            has_reserved_prefix = write.key.startswith(RESERVED_PREFIX, _NAME_OFFSET)
            rejection = _reserve_prefix(components, now) if has_reserved_prefix else None
            if rejection is not None:
                outcomes.append(rejection)
                continue
            if not isinstance(write, Write):
                outcomes.append(_stage_other(components, write, disk_full, prefetched, now))
                continue
            # A ``Write`` is a put, or a delete if it has no value.
            rejection = None if write.value is None else disk_full  # a delete frees space
            kind = write.key[0]
            if rejection is None and kind > _LAST_LEGACY_KIND and not has_passed_version_check:
                rejection = components.peers.feature_rejection()
                has_passed_version_check = rejection is None
            if rejection is not None:
                outcomes.append(rejection)
            elif history_prefixes and write.key.startswith(history_prefixes):
                outcomes.append(components.history_recorder.stage_write(write, now, prefetched))
            else:
                outcomes.append(stage_write(group_commit, write, now, seed, prefetched))
        except (CorruptRowError, EncodingError) as error:
            outcomes.append(error)
    return outcomes


def _reserve_prefix(components: Components, now: Now) -> Rejected | None:
    """Claim ``RESERVED_PREFIX`` for the Redis databases. Return None if the client's write may proceed.

    The keys of databases 1 and up (``SELECT 1``) are stored under this prefix, and the first such write also
    stages a marker row. Older releases allowed ordinary keys there. While any of those exist, writes proceed
    without the marker, so the keys stay in database 0 (``node/database_marker.py``).
    """
    group_commit = components.group_commit
    if group_commit.find(MARKER_KEY) is not None:
        return None
    if is_prefix_in_use(RowReader(StagedStore(components.store, group_commit)), now.wall_ms):
        return None
    if rejection := components.peers.feature_rejection():
        return rejection
    outcome = stage_write(group_commit, MARKER_WRITE, now, group_commit.digest_seed, NO_PREFETCH)
    return outcome if isinstance(outcome, Rejected) else None


def _stage_other(
    components: Components,
    change: Increment | Touch | DropCollection | SetPolicy | Purge,
    disk_full: Rejected | None,
    prefetched: PrefetchedRows,
    now: Now,
) -> WriteOutcome:
    """Stage any change other than a plain put or delete."""
    if isinstance(change, SetPolicy | Purge):
        return _stage_history_command(components, change, disk_full, now)
    frees_space = isinstance(change, DropCollection)
    if disk_full is not None and not frees_space:
        return disk_full
    rejection = components.peers.feature_rejection()
    if rejection is not None:
        return rejection
    keeps_history = change.key.startswith(components.policy_table.policies.prefixes)
    if keeps_history and isinstance(change, Touch):  # a change of the TTL alone
        return components.history_recorder.stage_touch(change, now)
    # The recorder needs to know whether a counter is new, which a node with incomplete data cannot tell.
    if keeps_history and isinstance(change, Increment) and not components.bootstrap.is_incomplete:
        return components.history_recorder.stage_increment(change, now)
    return stage_increment_or_expiry(components.group_commit, change, now, components.effects, prefetched)


def _stage_history_command(
    components: Components, change: SetPolicy | Purge, disk_full: Rejected | None, now: Now
) -> WriteOutcome:
    """Set a prefix's retention, or erase a key's history. Switching history off skips both checks."""
    switches_history_off = isinstance(change, SetPolicy) and change.keep_ms == 0
    if not switches_history_off:
        rejection = disk_full or components.peers.feature_rejection(HISTORY_SINCE)
        if rejection is not None:
            return rejection
    return components.policy_table.stage_change(change, now)
