"""Runs the commands of a Redis connection in a write transaction, and settles their replies afterwards.

The node commits the writes of many clients together, so it drives a transaction through two callbacks:

1. ``run`` lets the pipeline (``resp/pipeline.py``) execute commands. Their replies are only provisional. A
   long command that must stay atomic is *suspended*, and is resumed in later event loop iterations.
2. ``handle_result`` follows once the writes are durable, which makes the replies final. If the node rejects
   the transaction instead, errors replace them. A rejection can also come before or during step 1.

A very large command, such as an MSET of 50,000 keys, is *interrupted* and spans several transactions. If a
later one fails, the error says that the command was partly applied.
"""

from collections.abc import Callable

from kvgossip.errors import KvGossipError
from kvgossip.node.interface.results import Rejected, Result
from kvgossip.node.write_path.transaction import Transaction
from kvgossip.resp.client_state import RedisClient
from kvgossip.resp.pipeline import PARTLY_APPLIED, CommandPipeline, NextStep
from kvgossip.resp.reply_buffer import ReplyBuffer
from kvgossip.runtime.write_batcher import Slices
from kvgossip.service.errors import OperationError, Reason, partly_applied


class Committer:
    """Serves one transaction at a time, and then calls ``on_settled`` with what the pipeline needs next."""

    def __init__(
        self,
        client: RedisClient,
        pipeline: CommandPipeline,
        replies: ReplyBuffer,
        on_settled: Callable[[NextStep], None],
    ) -> None:
        self._client = client
        self._pipeline = pipeline
        self._replies = replies
        self._on_settled = on_settled
        self._next_step: NextStep | None = None
        """What the pipeline last returned in this transaction, once it has run."""
        self._continues_partial_write = False
        """True if the first command of this transaction has committed writes in an earlier one."""

    @property
    def has_suspended_command(self) -> bool:
        return self._next_step is NextStep.SUSPEND

    def run(self, transaction: Transaction) -> Slices | None:
        """Run the pipeline. If a command is suspended, return a generator with which the node finishes it."""
        first = self._pipeline.current
        self._continues_partial_write = first is not None and first.has_committed_writes
        self._next_step = self._pipeline.run(transaction)
        return self._finish_suspended_command() if self._next_step is NextStep.SUSPEND else None

    def handle_result(self, result: Result | KvGossipError) -> None:
        step, self._next_step = self._next_step, None
        client, keyspace = self._client, self._client.keyspace
        if isinstance(result, Rejected):
            self._fail(result, step)
        else:
            if (
                keyspace.uncommitted.atomic_names
            ):  # EXEC or a script wrote these keys, and readers now see all of them
                client.server.torn_reads.end_commit(client.id)
            keyspace.on_committed()
            unfinished = self._pipeline.current
            if unfinished is not None and unfinished.was_interrupted and unfinished.has_written:
                unfinished.has_committed_writes = True
            keyspace.uncommitted.writes.clear()
        if step is None or step is NextStep.SUSPEND:
            # The transaction was rejected before its run ended. That may happen while the connection is
            # still requesting it, so continue later rather than recurse.
            step = NextStep.YIELD
        self._on_settled(step)

    def _finish_suspended_command(self) -> Slices:
        while (step := self._pipeline.resume()) is NextStep.SUSPEND:
            yield
        self._next_step = step

    def _fail(self, rejection: Rejected, step: NextStep | None) -> None:
        """Drop the transaction's writes and published messages, and fail every command that took part."""
        client = self._client
        has_run = step is not None
        error = self._error_for(rejection, has_finished_run=has_run and step is not NextStep.SUSPEND)
        client.server.broker.discard(client.held_messages)
        client.keyspace.uncommitted.writes.clear()
        client.server.torn_reads.end_commit(client.id)
        first_error = partly_applied(error, PARTLY_APPLIED) if self._continues_partial_write else error
        self._replies.fail_provisional(error, first_error=first_error)
        # A command without a reply fails too if it was paused in this transaction, or was waiting for it.
        unfinished = self._pipeline.current
        if unfinished is not None and (unfinished.steps is not None or not has_run):
            self._pipeline.fail_command(unfinished, error)

    def _error_for(self, rejection: Rejected, *, has_finished_run: bool) -> OperationError:
        # A stopping node rejects the transactions that are still queued or suspended. They have stored
        # nothing, so the client gets the same error as for any other command on a node that is not ready.
        if not has_finished_run and not self._client.node.is_ready:
            return OperationError(Reason.NOT_READY, rejection.detail)
        return OperationError(Reason(rejection.reason.value), rejection.detail)
