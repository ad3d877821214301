"""The kinds of fault that the simulator injects, and a counter for them.

A scheduled fault that had no effect tests nothing. Faults are therefore counted where they take effect: when
a frame is lost, a batch is rejected or a clock is moved.
"""

from collections import Counter
from enum import Enum


class Fault(Enum):
    """A kind of fault. The values appear in traces and reports."""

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
    """The first node of another cluster uses the address of a stopped node, until that node returns."""
    BETWEEN_CLUSTERS = "between-clusters"
    """During an address takeover, a new or restored node is given a seed in the other cluster.

    A new node has seeds in both clusters.
    """
    DAMAGE = "damage"
    """A data directory loses rows, and the node detects the loss at its next start."""
    FORGET = "forget"
    """A node stays down until the others remove it, and then returns with its old data directory."""
    LEAVE = "leave"
    JOIN = "join"
    PARTIAL_HEAL = "siege"
    """Faults that persist while a connected core must converge (``sim/faults/partial_heal.py``)."""


FaultCounts = Counter[Fault]
