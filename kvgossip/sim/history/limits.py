"""The version history eventually respects its limits on age and on the number of versions.

The history keeps each version of a key in a *record*, under the policy for the key's prefix. Once the
background cleanup is done, a replaced version must have an expiry time, and must fit within the policy's
``versions_max``. The current version is exempt, but it too must expire once its key has no policy.

A record is skipped if its write or its policy was lost, because an operator replaced the only disk with it.
"""

from collections.abc import Iterator, Sequence

from kvgossip.model.crdt.lww_register import LwwRegister
from kvgossip.model.crdt.mv_register import MvRegister
from kvgossip.model.history.policy import Policies
from kvgossip.model.history.record import Record, Source, VersionId
from kvgossip.model.ids import Key
from kvgossip.sim.history.cleanup_checker import CleanupChecker
from kvgossip.sim.history.stored_records import policies_on, records_on


class HistoryIsBounded(CleanupChecker):
    def find_leftovers(self, node: str) -> Iterator[str]:
        disk, lost_with_disk = self._oracle.disks[node], self._oracle.erased
        policies = Policies(policies_on(disk))
        for key, newest_first in records_on(disk).items():
            if newest_first[0].record.retention.policy_dot in lost_with_disk:
                continue
            policy = policies.find(key)
            ranks = _rank_versions([record for record, _ in newest_first])
            for record, expires_ms in newest_first:
                is_replaced = record.id.dot not in lost_with_disk and self._is_replaced(node, key, record)
                if not expires_ms and (is_replaced or policy is None):
                    yield f"{record} of {key!r}, which never expires"
                if is_replaced and policy is not None and ranks[record.id] > policy.retention.versions_max:
                    yield f"{ranks[record.id]} versions of {key!r} under {policy}"

    def _is_replaced(self, node: str, key: Key, record: Record) -> bool:
        """Return True if ``node`` can tell from the key's row that this version is no longer current."""
        # The logical row is the node's register, merged with the tombstones that GC has removed on any node.
        register = self._oracle.logical_row(node, key)
        if isinstance(register, LwwRegister):
            # If those tombstones change the stored row, the node never received the delete.
            stored = self._oracle.disks[node].rows.get(key)
            has_missed_delete = stored is not None and stored != register
            return (register.stamp, register.dot) > record.id and not has_missed_delete
        if isinstance(register, MvRegister):
            # A multi-value register has replaced a write that it has seen but no longer has as a sibling.
            return register.version_vector.covers(record.id.dot) and record.id.dot not in register.dots()
        # The key is not a register but a counter, whose value gets a snapshot when a write replaces it.
        return record.source is Source.SNAPSHOT


def _rank_versions(newest_first: Sequence[Record]) -> dict[VersionId, int]:
    """Return for each version the lowest ``versions_max`` under which it may be kept.

    A *repeat* writes the value that the key already had. Repeats do not count against other versions, or a
    job that rewrites a key every minute would evict all earlier values. After one A and four Bs::

        version  rank
        B4       1     the last repeat stays as long as the original, B1
        B3       2     any other repeat is ranked by its position in this list
        B2       3
        B1       1     originals are ranked among themselves
        A        2
    """
    original_of = {record.id: record.repeat_of for record in newest_first if record.repeat_of is not None}
    last_repeat_of = {original: repeat for repeat, original in sorted(original_of.items())}
    versions = dict.fromkeys(record.id for record in newest_first)  # a version can have several records
    ranks, next_original_rank = {}, 1
    for position, version in enumerate(versions, start=1):
        if version not in original_of:
            ranks[version] = next_original_rank
            next_original_rank += 1
        elif version == last_repeat_of[original_of[version]]:
            ranks[version] = next_original_rank
        else:
            ranks[version] = position
    return ranks
