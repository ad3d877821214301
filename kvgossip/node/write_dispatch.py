"""Passes each change of a client to the rule that stages it, unless this node must refuse its kind now."""

from collections.abc import Sequence

from kvgossip.config import HISTORY_SINCE
from kvgossip.errors import CorruptRowError, EncodingError
from kvgossip.model.ids import Kind
from kvgossip.node.components import Components
from kvgossip.node.interface.effects import Now
from kvgossip.node.interface.results import Outcome, Refused
from kvgossip.node.write_path.group_commit import Ahead
from kvgossip.node.write_path.operations import Add, Change, Drop, Purge, SetPolicy, Touch, Write
from kvgossip.node.write_path.register_writes import stage_change, stage_write

_LAST_OLD_KIND = int(Kind.MV)
"""Release 0.2.0 knows no later one."""


def stage_changes(machines: Components, changes: Sequence[Change], ahead: Ahead, now: Now) -> list[Outcome]:
    """Stage changes in order, each for itself. ``now`` has the corrected wall time."""
    staging, recorded = machines.staging, machines.policy_table.policies.prefixes
    seed, lack_of_room = staging.seed, machines.admission.refusal_of_values()
    outcomes: list[Outcome] = []
    for write in changes:
        try:
            if not isinstance(write, Write):
                outcomes.append(_stage_other(machines, write, lack_of_room, now))
                continue
            refused = None if write.value is None else lack_of_room  # a delete frees space
            if write.key[0] > _LAST_OLD_KIND:
                refused = refused or machines.peers.refusal_of_types()
            if recorded and write.key.startswith(recorded):
                outcomes.append(refused or machines.recorder.stage_write(write, now, ahead))
            else:
                outcomes.append(refused or stage_write(staging, write, now, seed, ahead))
        except (CorruptRowError, EncodingError) as error:
            outcomes.append(error)
    return outcomes


def _stage_other(
    machines: Components,
    change: Add | Touch | Drop | SetPolicy | Purge,
    lack_of_room: Refused | None,
    now: Now,
) -> Outcome:
    if isinstance(change, SetPolicy) and not change.keep_ms:
        return machines.policy_table.stage_change(change, now)
    if isinstance(change, SetPolicy | Purge):
        refused = lack_of_room or machines.peers.refusal_of_types(HISTORY_SINCE)
        return refused or machines.policy_table.stage_change(change, now)
    refused = (None if isinstance(change, Drop) else lack_of_room) or machines.peers.refusal_of_types()
    return refused or stage_change(machines.staging, change, now, machines.journal)
