"""One connection's account with the memory budget that all Redis clients share (``resp/memory_budget.py``).

A connection that holds little memory is not tracked by the budget at all. One that receives a large command
or builds a large reply reports what it holds, and must ask before it grows.

Once half of the budget is in use, only one connection at a time may grow. It is said to have the *overdraft*,
and passes that on by reporting that it has shrunk. For example, a large HGETALL is refused more memory,
discards its partial reply, waits for the overdraft, and is then retried.
"""

from collections.abc import Callable
from dataclasses import dataclass
from typing import Generic

from kvgossip.resp.client_state import RedisClient
from kvgossip.resp.memory_budget import SETTLED_BYTES, C, MemoryBudget
from kvgossip.resp.parser import CommandParser
from kvgossip.resp.pipeline import CommandPipeline, NextStep
from kvgossip.resp.reply_buffer import ReplyBuffer
from kvgossip.resp.socket_writer import SocketWriter

UNTRACKED_BYTES_MAX = 32 << 10
"""A connection that holds no more than this does not count toward the budget."""


@dataclass(slots=True)
class MemoryAccount(Generic[C]):
    budget: MemoryBudget[C]
    connection: C
    report_to_server: Callable[[C, int], None]
    """Records a size in the budget, and closes the largest connection if the budget is then exceeded."""

    # The parts of the connection that hold memory.
    client: RedisClient
    parser: CommandParser
    pipeline: CommandPipeline
    replies: ReplyBuffer
    writer: SocketWriter

    is_tracked: bool = False
    is_waiting: bool = False
    """True while the connection waits for the overdraft."""

    def held_bytes(self, input_bytes: int) -> int:
        """Return the memory use of the connection, given that of its parser."""
        total = input_bytes + self.client.buffered_bytes + self.replies.size_bytes
        if self.pipeline.current is not None:  # the arguments and the partial reply of a running command
            total += self.parser.last_command_bytes + self.client.keyspace.result.reserved_bytes
        if self.writer.is_blocked:
            total += self.writer.unsent_bytes
        return total

    def report(self, held_bytes: int) -> None:
        """Tell the server how much the connection holds, or that it no longer needs to be tracked."""
        # A retry that has just got the overdraft holds almost nothing yet. Reporting that would pass the
        # overdraft on before the command could use it.
        must_keep_overdraft = self.pipeline.is_retrying_command and not self.is_waiting
        if held_bytes > UNTRACKED_BYTES_MAX:
            self.is_tracked = True
            self.report_to_server(self.connection, held_bytes)
        elif self.is_tracked and not must_keep_overdraft:
            self.is_tracked = False
            self.report_to_server(self.connection, 0)

    def try_grow_input(self, step: NextStep) -> bool:
        """Return False if ``step`` would add to a large command or MULTI block, and must wait for memory."""
        queue = self.client.queue
        multi_bytes = 0 if queue is None else queue.size
        if step is NextStep.INPUT:  # whatever the parser holds is the start of one command
            unfinished_bytes = multi_bytes + self.parser.buffered_bytes
        elif step is NextStep.YIELD:
            # The pipeline will go on with the buffered input, which may extend a MULTI block. That input
            # itself does not count: it may be many small commands, and those must not wait for memory.
            unfinished_bytes = multi_bytes
        else:
            return True
        return unfinished_bytes <= UNTRACKED_BYTES_MAX or self.budget.try_grow(self.connection)

    def try_grow_reply(self, extra_bytes: int) -> bool:
        """Reserve ``extra_bytes`` for the reply of the running command, or return False."""
        if self.client.is_disconnected:
            return self._may_finish_after_disconnect()
        held_bytes = self.held_bytes(self.parser.buffered_bytes)
        self.is_tracked = True
        self.budget.record(self.connection, held_bytes + extra_bytes)
        if self.budget.try_grow(self.connection):
            return True
        self.budget.record(self.connection, held_bytes)
        return False

    async def wait_until_granted(self) -> None:
        await self.budget.wait_for_overdraft(self.connection)
        self.is_waiting = False
        self.is_tracked = True  # so that a later report passes the overdraft on

    def _may_finish_after_disconnect(self) -> bool:
        """Allow a small EXEC or script to go on, and any other command while memory is plentiful.

        The connection has left the budget and its reply will never be read, so nothing is recorded.
        """
        keyspace = self.client.keyspace
        is_small_transaction = keyspace.is_atomic and keyspace.result.size_bytes <= SETTLED_BYTES
        return is_small_transaction or self.budget.used_bytes <= self.budget.bytes_max // 2
