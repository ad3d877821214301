"""Saves the values that lose a merge to their key's history, unless they are already recorded there.

``entry_stager.py`` calls ``read_inputs`` before it merges a message, and ``save_discarded`` afterwards.
``node/history/backfill.py`` compares each input with the merge result, and writes the missing records.

Normally the node that accepts a write also writes its history record. A value lacks one here if it predates
the history policy, or if the record, which replicates separately, has not arrived yet.
"""

from collections.abc import Iterable

from kvgossip.errors import CorruptRowError, EncodingError
from kvgossip.model.crdt.entry import Entry
from kvgossip.model.encoding.entries import decode_entry
from kvgossip.model.ids import (
    Key,
)
from kvgossip.node.history.backfill import HistoryBackfill
from kvgossip.node.interface.effect_queue import EffectQueue
from kvgossip.node.interface.effects import Now
from kvgossip.node.write_path.group_commit import GroupCommit
from kvgossip.wire.messages import InlineEntry


class MergeHistory:
    """Reads a key's entry before and after a merge, if history is enabled for that key."""

    def __init__(self, group_commit: GroupCommit, backfill: HistoryBackfill, effects: EffectQueue) -> None:
        self._group_commit = group_commit
        self._backfill = backfill
        self._effects = effects

    def read_inputs(self, incoming: Iterable[tuple[int, InlineEntry, Entry]]) -> list[tuple[Key, Entry]]:
        """Return both sides of each upcoming merge of a key that has a history. Either side may lose.

        Each item of ``incoming`` has an entry's index in the message, its wire form and its decoded form.
        """
        # These are the key prefixes for which history is enabled.
        prefixes = self._backfill.prefixes
        if not prefixes:
            return []
        inputs = []
        for _index, (key, _data), remote in incoming:
            local = self._read_local(key) if key.startswith(prefixes) else None
            # Without a local entry, the remote one is stored as it is, and nothing loses.
            if local is not None:
                inputs.append((key, local))
                # If this node has applied these dots (write IDs) before, the entry is a duplicate, and this
                # merge is not the one in which it loses.
                if not self._group_commit.has_applied(remote.dots()):
                    inputs.append((key, remote))
        return inputs

    def save_discarded(self, merge_inputs: list[tuple[Key, Entry]], now: Now) -> None:
        """Add the unrecorded values that the merges have discarded to the history."""
        for key, entry in merge_inputs:
            merged = self._read_local(key)
            # An entry that was rejected or skipped is not applied, so it has not lost.
            if merged is not None and self._group_commit.has_applied(entry.dots()):
                try:
                    self._backfill.on_replaced(key, entry, merged, now)
                except (EncodingError, CorruptRowError) as error:
                    self._effects.log_corrupt_row(CorruptRowError(str(error)))

    def _read_local(self, key: Key) -> Entry | None:
        """Return the key's entry, including changes that are not committed yet."""
        try:
            data = self._group_commit.find(key)
            return None if data is None else decode_entry(key, data)
        except (EncodingError, CorruptRowError):
            return None  # a corrupt row has no value to save, and the merge may repair it
