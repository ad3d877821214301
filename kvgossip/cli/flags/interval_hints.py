"""Recognizes guesses at the settings for the periods of anti-entropy, gossip and tombstone GC.

Spelling is no guide here: all intervals look alike, and their names lack the words that users try.
"""

import re
from typing import NamedTuple

_PERIOD = re.compile(r"int[erv]+a?l|period|freq|every|(entropy|sync|_gossip|_gc)_(ms|s|secs?|seconds)_$")
_OTHER_SUBJECT = re.compile(r"_(timeout|grace|ttl|wal|disk|history|members?|membership|swim)_")


class Interval(NamedTuple):
    subject: str
    words: str
    """A pattern for the words by which users refer to the subject."""
    key: str
    """The field of ``Tuning``."""
    flag: str | None = None

    @property
    def variable(self) -> str:
        return f"KVGOSSIP_TUNING_{self.key.upper()}"

    @property
    def explanation(self) -> str:
        return f"It sets the interval of {self.subject}, in milliseconds."


_INTERVALS = (
    Interval("tombstone GC", "gc|tombstones?|garbage|frontier", "frontier_interval_ms"),
    Interval(
        "anti-entropy",
        "(anti)?entropy|a?ae|(re)?sync|repair|merkle|exchange|reconcil[a-z]+|push_?pull",
        "exchange_interval_ms",
        "--anti-entropy-interval",
    ),
    Interval("gossip", "gossip|rumou?rs?", "rumor_interval_ms"),
)


def guessed_interval(name: str) -> Interval | None:
    """Return the interval that an unknown flag, variable or file key probably means."""
    words = "_" + re.sub(r"[-.]|(?<=[a-z])(?=[A-Z])", "_", name).lower() + "_"
    if not _PERIOD.search(words) or _OTHER_SUBJECT.search(words):
        return None
    return next((interval for interval in _INTERVALS if re.search(f"_({interval.words})_", words)), None)
