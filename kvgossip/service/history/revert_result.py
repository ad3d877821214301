"""Commits the planned writes of a revert, and collects the result for the client.

A revert restores keys to an earlier version or time from their history. A ``RevertStep`` is the plan for one
key: an action, such as "restore" or a reason why that is impossible, and the writes that carry it out.
"""

from collections.abc import Sequence
from dataclasses import dataclass, field

from kvgossip.model.ids import Key
from kvgossip.node.interface.results import Written
from kvgossip.service import operations
from kvgossip.service.caller import Caller
from kvgossip.service.errors import OperationError, Reason
from kvgossip.service.history.revert_plan import FAILURES, RevertAction, RevertStep


@dataclass(slots=True)
class RevertResult:
    """The result of a revert or of one page. Only the first page has the warnings for the entire revert."""

    to_ms: int | None = None
    """The target time, or None if a specific version was restored."""
    steps: list[RevertStep] = field(default_factory=list)
    cursor: str | None = None
    unsynchronized: list[str] = field(default_factory=list)
    """The members whose latest writes this node may lack."""
    collections: list[Key] = field(default_factory=list)
    """Sets and maps with the prefix, which have no history."""
    is_beyond_retention: bool = False
    """True if keys may be missing from the result, because all their records have expired."""
    is_partly_covered: bool = False
    """True if history is off for a part of the prefix, where deleted keys leave no trace."""
    not_reverted: set[Key] = field(default_factory=set)
    """The keys under the prefix that have changed, but are of another data type than the requested one."""

    @property
    def is_complete(self) -> bool:
        """True if nothing in this page has failed or may have been missed."""
        has_failures = any(step.action in FAILURES for step in self.steps)
        # Missing writes can change which value a key had at a time, but not the value of a given version.
        may_lack_writes = self.to_ms is not None and bool(self.unsynchronized)
        return not (has_failures or may_lack_writes or self.not_reverted or self.is_beyond_retention)

    @property
    def written_count(self) -> int:
        return sum(step.action in (RevertAction.RESTORE, RevertAction.DELETE) for step in self.steps)


async def apply_steps(
    caller: Caller, steps: Sequence[RevertStep], result: RevertResult, *, is_dry_run: bool
) -> None:
    """Commit the writes of ``steps`` together, and add the steps to ``result``.

    The writes are conditional, so a key that another client wrote after it was read is left alone and
    reported as ``CHANGED``. Steps are added without their writes, to free the values.
    """
    if is_dry_run:
        result.steps += [step._replace(writes=()) for step in steps]
        return
    writes = [write for step in steps for write in step.writes]
    outcomes = iter(await operations.write_each(caller, writes) if writes else ())
    failure = None
    for step in steps:
        step_outcomes = [next(outcomes) for _ in step.writes]
        error = next((outcome for outcome in step_outcomes if isinstance(outcome, Exception)), None)
        if error is None:
            is_unrecorded = any(
                isinstance(outcome, Written) and outcome.is_unrecorded for outcome in step_outcomes
            )
            result.steps.append(step._replace(writes=(), is_unrecorded=is_unrecorded))
        elif isinstance(error, OperationError) and error.reason is Reason.PRECONDITION_FAILED:
            result.steps.append(RevertStep(step.key, RevertAction.CHANGED, step.versions))
        elif failure is None:
            failure = error
    if failure is not None:
        raise failure
