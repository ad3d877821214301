"""Executes the commands that a Redis client has queued between MULTI and EXEC, and collects their replies.

As in Redis, a failed command does not undo the others: its error becomes one item of the reply. Whatever can
be checked in advance is therefore checked before the first write.

A function that returns ``Steps`` is a generator, which yields wherever it may be paused. Other clients can
read during a pause, but not write, so all work is charged to a ``CostBudget`` (``transaction_limits.py``).
"""

from collections.abc import Callable
from contextlib import closing
from copy import copy

from kvgossip.resp.client_state import (
    CommandMode,
    RedisClient,
    RedisCommand,
    TransactionQueue,
    as_steps,
)
from kvgossip.resp.commands.incomplete_transactions import SeenStrings, check_needs_no_missing_data
from kvgossip.resp.commands.transaction_limits import (
    TOO_LARGE_HINT,
    CostBudget,
    check_replaced_elements,
)
from kvgossip.resp.replies import (
    NULL_ARRAY,
    ChunkedReply,
    CommandError,
    Reply,
    encode_error,
    error_text,
)
from kvgossip.resp.reply_encoder import ReplyEncoder
from kvgossip.service.completeness import can_report_absence
from kvgossip.service.keyspace import staging
from kvgossip.service.keyspace.fingerprint import read_fingerprint
from kvgossip.service.keyspace.keyspace import Keyspace, Steps
from kvgossip.service.keyspace.result_budget import RESULT_BYTES_MAX, NoMemoryError

_SHORT_REPLY_BYTES = 256
"""A reply up to this size, such as the OK of a write, is sent even if the total exceeds the size limit."""
_DELETES = frozenset({"del", "unlink", "getdel", "hdel", "srem", "spop", "flushdb", "flushall"})


def execute_queue(client: RedisClient, queue: TransactionQueue) -> Steps[Reply]:
    """Return the array of replies, or a null array if a watched key has changed."""
    keyspace = client.keyspace
    write_names = {command.name for command, _ in queue.commands if command.mode is CommandMode.WRITE}
    stores_values = not write_names.issubset(_DELETES)
    if stores_values:
        # A node with a full disk accepts only deletes, so it would apply just that part of the transaction.
        staging.check_accepts_values(keyspace)
    read_budget = CostBudget.for_reads(keyspace)
    if (yield from _has_watched_key_changed(client, read_budget)):
        return NULL_ARRAY
    # Each further check spends a copy of the budget, so that it takes nothing away from the commands.
    yield from check_replaced_elements(client, queue, copy(read_budget))
    if not write_names or can_report_absence(keyspace.caller):
        return (yield from _run_all(client, queue, read_budget))

    # This node is still copying its cluster's data, so a key that it lacks may exist elsewhere.
    yield from copy(read_budget).spend_on(check_needs_no_missing_data(keyspace, queue))
    with closing(SeenStrings(keyspace)) as seen_strings:
        return (yield from _run_all(client, queue, read_budget, seen_strings.before_command))


def _has_watched_key_changed(client: RedisClient, budget: CostBudget) -> Steps[bool]:
    keyspace = client.keyspace
    for (database, name), fingerprint_at_watch in client.watched.items():
        with keyspace.using(database):
            fingerprint = yield from budget.spend_on(read_fingerprint(keyspace, name))
        if fingerprint.differs_from(fingerprint_at_watch):
            return True
    return False


def _run_all(
    client: RedisClient,
    queue: TransactionQueue,
    read_budget: CostBudget,
    before_command: Callable[[RedisCommand, list[bytes]], None] | None = None,
) -> Steps[Reply]:
    keyspace = client.keyspace
    write_budget = CostBudget.for_writes(keyspace)

    def run(command: RedisCommand, arguments: list[bytes]) -> Steps[Reply]:
        if before_command is not None:
            before_command(command, arguments)
        keyspace.cost += 1
        return (yield from as_steps(command.handler(client, *arguments[1:])))

    replies = ReplyEncoder(keyspace, client.protocol)
    replies.add(ChunkedReply([b"*%d\r\n" % len(queue.commands)]))
    for command, arguments in queue.commands:
        yield
        is_write = command.mode is CommandMode.WRITE
        budget = write_budget if is_write else read_budget
        # A handler adds the size of its reply to this counter, and fails if the sum gets too large. Earlier
        # replies count toward that limit for a read, but must not make a write fail.
        keyspace.result.size_bytes = 0 if is_write else replies.size_bytes
        reply = ReplyEncoder(keyspace, client.protocol)
        try:
            reply.add((yield from budget.spend_on(run(command, arguments))))
            yield from reply.encode_added()
            if reply.size_bytes > _SHORT_REPLY_BYTES:
                _reserve_reply_memory(keyspace, replies.size_bytes + reply.size_bytes)
            replies.add(reply.finish())
        except NoMemoryError:
            raise  # the whole transaction is undone, and runs again once there is memory
        except Exception as error:
            replies.add(ChunkedReply([encode_error(error_text(error))]))
        yield from replies.encode_added()
    yield from replies.encode_added()  # the header, if there are no commands
    return replies.finish()


def _reserve_reply_memory(keyspace: Keyspace, total_bytes: int) -> None:
    """Reserve memory for all replies so far, or raise ``NoMemoryError`` or ``CommandError``."""
    if total_bytes > RESULT_BYTES_MAX:
        raise CommandError(
            f"ERR the command was executed, but its reply is too large for a transaction; {TOO_LARGE_HINT}"
        )
    keyspace.result.size_bytes = 0  # the exact total replaces the handler's estimate
    keyspace.result.charge(total_bytes, count=0)
