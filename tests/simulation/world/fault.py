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
    """Two groups of nodes cannot reach each other, but one node reaches both."""
    HUB = "hub"
    """Branch zones reach the hub, but not each other."""
    FLAP = "flap"
    """Links go down and come back repeatedly."""
    CRASH = "crash"
    POWER_LOSS = "power-loss"
    COMMIT_REFUSED = "commit-refused"
    """A commit fails and stores nothing."""
    DISK_FULL = "disk-full"
    OUTCOME_UNKNOWN = "outcome-unknown"
    """A sync fails, so that only a restart reveals whether the batch was stored."""
    SLOW_DISK = "slow-disk"
    CLOCK_JUMP = "clock-jump"
    FREEZE = "freeze"
    """A process is paused, as by SIGSTOP."""
    ISOLATE = "isolate"
    """One node is partitioned from the others."""
    REPLAY = "replay"
    """The network delivers an old frame again."""
    NARROW_LINK = "narrow-link"
    """Bandwidth is throttled."""
    FUTURE_VERSION = "strange-version"
    """Frames of a later version: unknown types, other version bytes, appended fields."""
    POISON = "poison"
    """Entries that cannot be decoded."""
    CLOCK_FAR = "clock-far"
    """A wall clock that is ten years wrong until the fault ends."""
    CLOCK_DRIFT = "clock-drift"
    MASS_RESTART = "mass-restart"
    WIPE = "wipe"
    """A node restarts with an empty data directory."""
    RESTORE = "restore"
    """A node restarts from an old backup."""
    CLONE = "clone"
    """A node starts from a copy of another node's data directory."""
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
    ABSENCE = "absence"
    """A node is away until shortly after the next one has gone (``faults/absences.py``)."""
    LEAVE = "leave"
    JOIN = "join"
    PARTIAL_HEAL = "siege"
    """Some nodes stay faulty while the others must converge (``faults/partial_heal.py``)."""


FaultCounts = Counter[Fault]
