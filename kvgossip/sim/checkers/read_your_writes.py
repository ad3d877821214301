"""Read-your-writes: a client with a session sees the effect of its own writes on every node.

The read must return the client's last acknowledged write of the key, or something later. A write that every
node is known to have seen is exempt, because it may since have been deleted and garbage-collected without a
trace.
"""

from kvgossip.model.crdt.lww_register import LwwRegister
from kvgossip.sim.world.checker import Checker, SessionRead
from kvgossip.sim.world.history import ClientWrite
from kvgossip.sim.world.registers import Register


class ReadYourWrites(Checker):
    def on_session_read(self, read: SessionRead) -> None:
        write = read.last_write
        if write is None or read.may_be_collected([write.dot]) or self._has_effect(read.entry, write):
            return
        raise self.fail(f"{read.client} reads {read.entry} after its own {write}")

    def _has_effect(self, entry: Register | None, write: ClientWrite) -> bool:
        if entry is None:
            return False
        if isinstance(entry, LwwRegister):
            return entry.stamp >= write.stamp
        return entry.version_vector.covers(write.dot)
