"""Registers: the entries of keys that clients write as a whole. The history of a run is of them.

Numbers that clients add to, sets and maps are judged apart (``sim/world/counter_operations.py``).
"""

from kvgossip.model.crdt.entry import Entry, merge_entries
from kvgossip.model.crdt.lww_register import LwwRegister
from kvgossip.model.crdt.mv_register import MvRegister

Register = LwwRegister | MvRegister


def as_register(entry: Entry) -> Register:
    """The entry of a key that clients write as a whole."""
    assert isinstance(entry, LwwRegister | MvRegister), "a client has added to a register"
    return entry


def merge_registers(local: Register | None, remote: Register) -> Register:
    """``merge_entries``, of registers."""
    return as_register(merge_entries(local, remote))
