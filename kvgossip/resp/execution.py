"""One Redis command in progress, and the rules for pausing it so that other clients get their turn.

A handler that may take long returns a generator (``Steps``), and adds the work of each step to
``Keyspace.cost``, in units of one row read. When the client's turn ends, the command is paused at a
``yield``, in a way that keeps this guarantee:

    EXEC and scripts are always atomic. Any other command is atomic up to 500 keys or elements and 16 MiB.

* A command within the guarantee, such as an MSET of 400 keys, is *suspended*. It keeps its transaction, so
  other clients can read, but their writes wait. Outside a transaction nothing would hold those writes back,
  so a read within the guarantee is not paused at all.
* A larger command, such as an MSET of 50,000 keys, is *interrupted*. Its writes so far are committed, and
  other clients may write before it continues.

The size of a hash or set is not known in advance, so the guarantee is expressed as limits on the cost.
"""

from dataclasses import dataclass
from enum import Enum, auto
from time import monotonic

from kvgossip.resp.client_state import CommandMode, RedisClient, RedisCommand
from kvgossip.resp.replies import Reply
from kvgossip.service.keyspace.keyspace import BYTES_PER_COST, Steps

ATOMIC_KEYS = 500
ATOMIC_BYTES = 16 << 20
ATOMIC_COST = 10_000
"""In a transaction, a command is not interrupted before it has cost this much, which covers 500 keys."""
ATOMIC_READ_COST = 1_500
"""Covers reading 500 elements, even for a command such as SINTER that counts them first."""
ATOMIC_READ_COST_PER_KEY = 10
"""Covers looking up one key or element that a read names in its arguments."""


class Pause(Enum):
    SUSPENDED = auto()
    INTERRUPTED = auto()


@dataclass(slots=True)
class Execution:
    """One attempt to execute a command, from when it is parsed until it has a reply."""

    client: RedisClient
    command: RedisCommand
    arguments: list[bytes]
    is_retry: bool = False
    needs_write_lock: bool = False
    """True for a read that must run in a transaction, because writes disturbed its first attempt."""
    steps: Steps[Reply] | None = None
    """The rest of its work, or None until it has started."""
    cost: int = 0
    was_interrupted: bool = False
    first_write_index: int = 0
    """Where its writes of the current run start in ``Keyspace.uncommitted.writes``."""
    has_committed_writes: bool = False

    def take_steps(self, *, deadline_s: float, cost_max: int, is_in_transaction: bool) -> Reply | Pause:
        """Work until the command has its reply, or can pause after the turn's deadline or cost limit."""
        assert self.steps is not None
        keyspace = self.client.keyspace
        while True:
            cost_before = keyspace.cost
            try:
                next(self.steps)
            except StopIteration as finished:
                reply: Reply = finished.value
                return reply
            self.cost += 1 + keyspace.cost - cost_before
            is_out_of_time = monotonic() >= deadline_s
            if not is_out_of_time and keyspace.cost < cost_max:
                continue
            if not self.must_stay_atomic(is_in_transaction=is_in_transaction):
                self._record_interruption()
                return Pause.INTERRUPTED
            if is_out_of_time and is_in_transaction:
                return Pause.SUSPENDED

    def must_stay_atomic(self, *, is_in_transaction: bool) -> bool:
        if self.was_interrupted:
            return False
        if not is_in_transaction:
            return self._is_read_within_guarantee()
        is_exec_or_script = self.client.keyspace.is_atomic
        return is_exec_or_script or self.needs_write_lock or not self.is_large

    @property
    def is_large(self) -> bool:
        return self.cost >= ATOMIC_COST

    @property
    def has_written(self) -> bool:
        return (
            self.has_committed_writes or len(self.client.keyspace.uncommitted.writes) > self.first_write_index
        )

    @property
    def is_in_progress(self) -> bool:
        return self.steps is not None

    def on_committed(self) -> None:
        """Remember whether the transaction that has just become durable holds a part of this command."""
        if self.was_interrupted and self.has_written:
            self.has_committed_writes = True

    def release(self) -> None:
        """Stop the handler, and give up what the attempt holds."""
        client = self.client
        if self.steps is not None:
            self.steps.close()
        if self.was_interrupted:
            client.server.torn_reads.end_read(client.id)
        client.keyspace.is_atomic = False
        client.keyspace.result.reserved_bytes = 0

    def restart(self) -> "Execution":
        """Discard this attempt, which must not have written anything, and return a new one."""
        self.release()
        return Execution(
            self.client, self.command, self.arguments, is_retry=True, needs_write_lock=self.needs_write_lock
        )

    def _is_read_within_guarantee(self) -> bool:
        key_count = len(self.arguments) - 2  # without the command, and the name of a hash or set
        if key_count > ATOMIC_KEYS:
            return False
        value_cost = min(self.client.keyspace.result.size_bytes, ATOMIC_BYTES) // BYTES_PER_COST
        return self.cost < ATOMIC_READ_COST + key_count * ATOMIC_READ_COST_PER_KEY + value_cost

    def _record_interruption(self) -> None:
        """Start watching for the writes that other clients can now make in the middle of this command."""
        client, command = self.client, self.command
        if command.mode is CommandMode.READ and not self.was_interrupted:
            # Even a large read must not return only a part of another client's EXEC.
            client.server.torn_reads.begin_read(client.id, command.keys_in(self.arguments))
        if (cache_recorder := client.keyspace.caller.recorder) is not None:
            cache_recorder.track_commits()  # a reply must not be cached if its keys have changed meanwhile
        self.was_interrupted = True
