"""The kinds of fault, and how often each was really injected.

A fault that was scheduled and did nothing proves nothing, so each is counted where it takes effect: a frame
lost, a batch refused, a clock moved.
"""

from collections import Counter
from enum import Enum


class Fault(Enum):
    """What can go wrong in a simulated world. The values are what reports print."""

    LOSS = "loss"
    DELAY = "delay"
    DUPLICATION = "duplication"
    REORDER = "reorder"
    PARTITION = "partition"
    ONE_WAY = "one-way"
    BRIDGE = "bridge"
    HUB = "hub"
    """Branch zones reach the hub, but not each other."""
    FLAP = "flap"
    CRASH = "crash"
    POWER_LOSS = "power-loss"
    COMMIT_REFUSED = "commit-refused"
    DISK_FULL = "disk-full"
    OUTCOME_UNKNOWN = "outcome-unknown"
    SLOW_DISK = "slow-disk"
    CLOCK_JUMP = "clock-jump"
    FREEZE = "freeze"
    ISOLATE = "isolate"
    REPLAY = "replay"
    NARROW_LINK = "narrow-link"
    FUTURE_VERSION = "strange-version"
    """Frames of a later version: unknown types, other version bytes, appended fields."""
    POISON = "poison"
    """Entries that cannot be decoded."""
    CLOCK_FAR = "clock-far"
    """A wall clock that is ten years wrong until the fault ends."""
    CLOCK_DRIFT = "clock-drift"
    MASS_RESTART = "mass-restart"
    WIPE = "wipe"
    RESTORE = "restore"
    CLONE = "clone"
    ADDRESS_TAKEOVER = "usurp"
    """The first node of another cluster runs at the address of a node that is gone, until that comes back."""
    BETWEEN_CLUSTERS = "between-clusters"
    """Beside that other cluster, a new node gets seeds in both, or one from a backup gets a seed there."""
    DAMAGE = "damage"
    """A directory has lost rows, and the next start knows it."""
    FORGET = "forget"
    """A node is away until the others have forgotten it, and comes back with its old directory."""
    LEAVE = "leave"
    JOIN = "join"
    PARTIAL_HEAL = "siege"
    """Faults around and within a connected core that last while it converges: see ``sim/faults/partial_heal.py``."""


FaultCounts = Counter[Fault]
