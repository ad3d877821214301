"""Limits the work of a Redis transaction, because the writes of all other clients wait while EXEC runs.

``CostBudget`` fails the commands that exceed a total *cost*, which is the work that they add to
``Keyspace.cost``, in units of one row read.

A failed command does not undo the others, so ``check_replaced_elements`` catches one kind of expensive write
in advance. Each hash field or set member is a row of its own, so ``DEL big`` may take a million writes.

A function that returns ``Steps`` is a generator, which yields wherever it may be paused for other clients.
"""

from dataclasses import dataclass
from typing import cast

from kvgossip.resp.arguments import is_integer
from kvgossip.resp.client_state import (
    CommandMode,
    RedisClient,
    RedisCommand,
    TransactionQueue,
)
from kvgossip.resp.commands.queued_keys import keys_of, with_databases
from kvgossip.resp.replies import (
    CommandError,
)
from kvgossip.service.keyspace import databases, generic
from kvgossip.service.keyspace.keyspace import Keyspace, Steps, T

EXEC_COST_MAX = 300_000
"""The cost budget for the read commands of one EXEC. Its write commands get twice as much."""
REPLACED_ELEMENTS_MAX = 20_000
"""How many hash fields and set members a transaction may delete or copy through commands on whole keys."""
TOO_LARGE_HINT = "use a pipeline without MULTI, such as pipeline(transaction=False) in redis-py"


@dataclass(slots=True)
class CostBudget:
    """Limits a transaction's work. Reads and writes have separate budgets, so reads cannot starve writes."""

    keyspace: Keyspace
    remaining: int

    @classmethod
    def for_reads(cls, keyspace: Keyspace) -> "CostBudget":
        return cls(keyspace, EXEC_COST_MAX)

    @classmethod
    def for_writes(cls, keyspace: Keyspace) -> "CostBudget":
        return cls(keyspace, 2 * EXEC_COST_MAX)

    def spend_on(self, steps: Steps[T]) -> Steps[T]:
        """Run an operation, and fail it if the budget runs out."""
        while self.remaining > 0:
            yield
            before = self.keyspace.cost
            try:
                next(steps)
            except StopIteration as stop:
                return cast("T", stop.value)
            finally:
                self.remaining -= self.keyspace.cost - before
        raise CommandError(
            f"ERR the transaction reads or writes too much to complete this command; {TOO_LARGE_HINT}"
        )


def check_replaced_elements(client: RedisClient, queue: TransactionQueue, budget: CostBudget) -> Steps[None]:
    """Abort before the first write if the transaction may delete or copy too many elements."""
    keyspace = client.keyspace
    count = 0
    for command, arguments, database in with_databases(queue, keyspace.database):
        if command.name == "flushdb":
            with keyspace.using(database):
                count += yield from budget.spend_on(databases.count_rows(keyspace, REPLACED_ELEMENTS_MAX + 1))
        elif command.name == "flushall":
            count += client.node.replica.status().entry_count
        elif command.mode is CommandMode.WRITE and not keeps_elements(command, arguments, keyspace.wall_ms):
            for key in keys_of(command, arguments, database):
                with keyspace.using(key.database):
                    count += yield from budget.spend_on(
                        generic.count_elements(keyspace, key.name, REPLACED_ELEMENTS_MAX + 1 - count)
                    )
        yield
        if count > REPLACED_ELEMENTS_MAX:
            raise CommandError(
                f"EXECABORT a transaction can delete or copy at most {REPLACED_ELEMENTS_MAX} elements;"
                f" {TOO_LARGE_HINT}"
            )


def keeps_elements(command: RedisCommand, arguments: list[bytes], wall_ms: int) -> bool:
    """True for a write that cannot delete or copy a whole hash or set."""
    if "expire" in command.name and is_integer(arguments[2]):
        # The EXPIRE commands delete the key unless the time is in the future.
        unit_ms = 1 if command.name.startswith("p") else 1_000
        time_ms = int(arguments[2]) * unit_ms
        is_unix_time = command.name.endswith("at")
        return time_ms > (wall_ms if is_unix_time else 0)
    is_hash_command = command.name.startswith("h")
    return is_hash_command or command.name in ("sadd", "srem", "spop", "persist")
