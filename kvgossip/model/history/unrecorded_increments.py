"""Detects when increments make a counter's value at an earlier time, ``until``, unknown.

The version history records the increment that creates a counter, but no others. It saves their total as a
*snapshot* when the counter is overwritten, expires or gets a different TTL. Of their times, the snapshot
keeps only the last (``last_increment_stamp``).

A ``Timeline`` divides the key's records into those in effect at ``until`` (``current``) and those after it
(``later``, oldest first). In the examples, a key was PUT at 10:00 and is read as of 11:00.
"""

from kvgossip.model.causality.hlc import STAMP_ZERO, Stamp, stamp_ms
from kvgossip.model.history.timeline import Timeline


def was_still_counting(timeline: Timeline, until: Stamp) -> bool:
    """True if the next record is a total that includes increments after ``until``.

    A total as of 11:30 does not tell how much had been added by 11:00.
    """
    if not timeline.later or is_counter_created_next(timeline):
        return False
    successor = timeline.later[0]
    return successor.is_snapshot and successor.last_increment_stamp > until


def current_lacks_increment(timeline: Timeline, until: Stamp) -> bool:
    """True if any later snapshot reveals an increment between the current version and ``until``.

    It need not be the next record. Node A increments at 10:30, and node B overwrites the key at 11:30 without
    having seen that. B has no total to save, so the increment first appears in a snapshot after B's write.
    """
    current_stamp = max((record.id.stamp for record in timeline.current), default=STAMP_ZERO)
    return any(current_stamp < record.last_increment_stamp <= until for record in timeline.later)


def is_counter_created_next(timeline: Timeline) -> bool:
    """True if the next record created a counter from nothing, so that it includes no earlier increments."""
    if not timeline.later:
        return False
    successor = timeline.later[0]
    created_ms = stamp_ms(successor.id.stamp)
    # ``creates_counter`` says only that its own node saw no value. ``current`` has the writes of all nodes.
    return successor.creates_counter and not any(record.is_live(created_ms) for record in timeline.current)
