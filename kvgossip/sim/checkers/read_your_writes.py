"""A client with a session finds the effect of its own writes, on any node."""

from kvgossip.model.crdt.lww_register import LwwRegister
from kvgossip.sim.world.checker import Checker, Visit
from kvgossip.sim.world.history import Operation
from kvgossip.sim.world.registers import Register


class ReadYourWrites(Checker):
    def on_visited(self, visit: Visit) -> None:
        wrote = visit.wrote
        if wrote is None or visit.may_forget([wrote.dot]) or self._has_effect(visit.entry, wrote):
            return
        raise self.fail(f"{visit.client} reads {visit.entry} after its own {wrote}")

    def _has_effect(self, entry: Register | None, wrote: Operation) -> bool:
        if entry is None:
            return False
        if isinstance(entry, LwwRegister):
            return entry.stamp >= wrote.stamp
        return entry.cover.covers(wrote.dot)
