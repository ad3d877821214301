"""Type-narrowing helpers for LWW and multi-value registers, which most checkers work on.

Counters, sets and maps are checked separately (``sim/world/counter_operations.py``).
"""

from kvgossip.model.crdt.entry import Entry, merge_entries
from kvgossip.model.crdt.lww_register import LwwRegister
from kvgossip.model.crdt.mv_register import MvRegister

Register = LwwRegister | MvRegister


def as_register(entry: Entry) -> Register:
    """Assert that ``entry`` is a register, and return it."""
    assert isinstance(entry, LwwRegister | MvRegister), "a client has added to a register"
    return entry


def merge_registers(local: Register | None, remote: Register) -> Register:
    return as_register(merge_entries(local, remote))
