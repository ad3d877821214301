"""Runs the service layer's revert on manually driven replicas, so that a test controls time and GC."""

import asyncio
from types import SimpleNamespace

from kvgossip.model.ids import Key, Kind
from kvgossip.service.caller import Caller
from kvgossip.service.history.parsing import format_time
from kvgossip.service.history.revert import revert_prefix
from tests.replica.manual_replica import run, with_tuning

FAST_GC = with_tuning(frontier_interval_ms=2_000)
GC_MS = 20_000
"""With ``FAST_GC``, expired values and tombstones are gone after this time."""


class ManualNode:
    """The part of ``Node`` that a revert uses. The test synchronizes the replicas itself."""

    is_ready = True

    def __init__(self, manual):
        self.replica = manual.replica
        self._manual = manual

    def now(self):
        return self._manual.now

    async def check(self, *, roots_only: bool):
        return SimpleNamespace(members=[])

    def begin_writes(self, changes, finish, _origin):
        ticket = self.replica.write(changes, self.now())
        self._manual.perform_effects()
        self._manual.commit()
        finish(self._manual.results[ticket])

    def note_bulk_change(self, *_, **__):
        pass


def moment(nodes):
    """Return a time after all writes so far, and before all that follow."""
    at_ms = nodes[0].now.wall_ms
    run(nodes, 2)
    return at_ms


def revert_all(node, at_ms, kind=Kind.KV):
    """Revert all keys of a kind. Return the action for each key, and the named keys of other types."""
    caller, prefix = Caller(ManualNode(node)), Key(bytes([kind]))
    actions, not_reverted, cursor = {}, set(), ""
    while cursor is not None:
        page = asyncio.run(revert_prefix(caller, prefix, format_time(at_ms), cursor=cursor, is_dry_run=False))
        actions |= {step.key: step.action.value for step in page.steps}
        not_reverted |= page.not_reverted
        cursor = page.cursor
    return actions, not_reverted
