"""Checks that a mirror's source is the same cluster as before.

A mirror deletes the keys that its source lacks. If ``--from`` named an empty test cluster by mistake, it
would delete everything. Each new connection is therefore compared with the ``SourceRecord`` that the mirror
has saved:

1. The cluster ID settles the question, but a read-only account cannot see it.
2. Otherwise the node must accept the saved session tokens, which are signed with the cluster's name and
   secret. Two clusters may share those, so the node must also hold a value from a known writer (a node that
   wrote mirrored values), or be able to resume the saved watch.
3. A source without such proof, as on the first run, is accepted only if no key would be lost.
"""

from kvgossip.cli.client.batches import display_name
from kvgossip.cli.client.current_values import read_range
from kvgossip.cli.flags.nodes import Nodes
from kvgossip.cli.mirror.change_feed import ChangeFeed
from kvgossip.cli.mirror.ranges import batched, compare_ranges
from kvgossip.cli.mirror.source import SessionStatus, Source
from kvgossip.cli.mirror.source_record import SourceRecord
from kvgossip.cli.sync.reconcile import Action
from kvgossip.cli.terminal.exit_code import CommandError, ExitCode


def verify_source(source: Source, record: SourceRecord, destination: Nodes) -> None:
    """Continue from ``record``. Raises ``CommandError`` if the source cannot be trusted."""
    statuses = source.resume_sessions(record.sessions)
    _reject_other_cluster(source, record, statuses)
    if _is_proven_same_cluster(source, record):
        source.add_earlier_writers(record.writers)
    else:
        _check_nothing_is_lost(source, destination)


def _reject_other_cluster(source: Source, record: SourceRecord, statuses: set[SessionStatus]) -> None:
    if source.cluster_id and record.cluster_id:
        if source.cluster_id != record.cluster_id:
            raise _other_cluster_error(source, "its cluster ID differs")
    elif SessionStatus.FOREIGN in statuses:
        raise _other_cluster_error(source, "its cluster name or secret differs")
    elif SessionStatus.BEHIND in statuses and not source.has_any_writer(record.writers):
        raise _other_cluster_error(source, "it lacks the writes that were mirrored")


def _is_proven_same_cluster(source: Source, record: SourceRecord) -> bool:
    if source.cluster_id and source.cluster_id == record.cluster_id:
        return True
    if not record.writers:  # no value has been mirrored yet
        return False
    return source.has_any_writer(record.writers) or _can_resume_watch(source, record.watch_token)


def _can_resume_watch(source: Source, token: str) -> bool:
    """Return whether the node can list the changes since the saved position in the first key range."""
    if not token:
        return False
    changes = ChangeFeed(source.client, source.ranges[0], token).poll()
    return changes is not None


def _check_nothing_is_lost(source: Source, destination: Nodes) -> None:
    """Raise if the destination has a key of which the source has neither a value nor a tombstone."""
    occupied = [key_range for key_range in source.ranges if any(read_range(destination, *key_range))]
    actions = compare_ranges(source.node, destination, occupied)
    for keys in batched(key for key, action in actions if action is Action.DELETE):
        for key, current in source.read(keys):
            if not current.values and not source.has_tombstone(key):
                name = display_name(key).replace("\t", " ")
                raise CommandError(
                    f"{source.client.url} lacks keys that the destination has, such as {name}, and is not"
                    " known to be their source. Correct --from, or run once with --accept-source to"
                    " delete them",
                    ExitCode.CONFLICT,
                )


def _other_cluster_error(source: Source, reason: str) -> CommandError:
    return CommandError(
        f"{source.client.url} seems to belong to a different cluster than before: {reason}. Correct --from,"
        " or run once with --accept-source to replace the mirrored keys with this cluster's",
        ExitCode.CONFLICT,
    )
