"""Mirrors from one source node to one destination node, until either fails.

The keys that may differ are found in three ways:

* **Watches** are open streams. They name the keys and elements that change on either side.
* A **comparison** lists both sides. It runs once the watches are open, so that no change falls between the
  two. It is repeated only if changes were missed.
* A **change feed** asks the source for all changes since the last poll. A silent stream might be stuck, but
  this response proves that the mirror is current, so it measures the lag.

One thread does all the copying, so an older state of a key never overwrites a newer one.
"""

import time
from collections import deque
from collections.abc import Callable, Iterable, Iterator, Sequence
from contextlib import suppress
from itertools import islice

from kvgossip.client import listings
from kvgossip.model import permissions
from kvgossip.model.ids import COLLECTIONS, Key
from kvgossip.terminal.exit_code import CommandError
from kvgossip.terminal.output import print_note
from kvgossip.tools.data.key_writer import BATCH_KEYS_MAX
from kvgossip.tools.data.reconcile import Action, KeyPair, write_differences
from kvgossip.tools.mirror.comparison import ChangedCollections, Comparison, batched
from kvgossip.tools.mirror.source import Source
from kvgossip.tools.mirror.source_record import RecordFile
from kvgossip.tools.mirror.status import State, Status
from kvgossip.tools.mirror.watches import ChangeFeed, Watches
from kvgossip.tools.remote.batches import display_name
from kvgossip.tools.remote.client import Client, raw
from kvgossip.tools.remote.current_values import CurrentValues, read_current_values
from kvgossip.tools.remote.guards import check_usable
from kvgossip.tools.remote.nodes import Nodes

POLL_INTERVAL_S = 1.0
FEEDS_PER_POLL = 8
"""The feeds of one prefix. Several prefixes take turns, so that they do not add to the idle traffic."""


OWN_WRITES_MAX = 30_000
PENDING_MAX = 10_000
"""Further keys that could not be made equal are left to the next comparison."""


class Replicator:
    """Call ``start``, then ``step`` repeatedly, and finally ``close``. All raise ``CommandError``."""

    def __init__(
        self,
        source: Source,
        destination: Nodes,
        prefixes: Sequence[str],
        record_file: RecordFile,
        status: Status,
        check_accepted: Callable[[], None],
    ) -> None:
        self._source = source
        self._destination = Client(destination)
        self._prefixes = prefixes
        self._record_file = record_file
        self._status = status
        self._copier = Copier(source, destination, status, check_accepted)
        self._collections = ChangedCollections(source.node, destination)
        self._source_watches = Watches(source.node, source.ranges, self._collections)
        self._destination_watches = Watches(destination, source.ranges, self._collections)
        self._source_feeds = [ChangeFeed(source.client, each) for each in source.ranges]
        self._feed_turns = deque(self._source_feeds)
        self._comparison = Comparison(source.node, destination, source.ranges)
        self._poll_due_s = 0.0

    @property
    def has_compared_all(self) -> bool:
        return self._comparison.has_finished_a_pass

    @property
    def node_problems(self) -> tuple[Sequence[str], Sequence[str]]:
        """The health problems of the source node and of the destination node."""
        return self._source_watches.problems, self._destination_watches.problems

    def start(self) -> None:
        self._source_watches.start()
        self._destination_watches.start()
        self._poll_change_feeds(len(self._source_feeds))
        self._poll_all()
        with suppress(CommandError):  # only the progress bar needs the count, which may time out
            registers = [each for each in self._source.ranges if each.kind not in COLLECTIONS]
            counts = [listings.count(kind.name.lower(), raw(prefix)) for kind, prefix in registers]
            self._status.expected = sum(map(self._source.client.call, counts))
        self._update_status()

    def step(self) -> None:
        """Wait for work, at most until the next poll, and do a bounded amount of it."""
        comparisons: list[ChangedCollections | Comparison] = [self._collections, self._comparison]
        due_s = min(self._poll_due_s, *(comparison.due_s for comparison in comparisons))
        self._copier.copy(self._source_watches.take_keys(timeout_s=max(0.0, due_s - time.monotonic())))
        if time.monotonic() >= self._poll_due_s:
            self._poll_all()
        for comparison in comparisons:
            if time.monotonic() >= comparison.due_s:
                self._copier.repair(comparison.take_differences())
        self._update_status()

    def close(self) -> None:
        self._source_watches.close()
        self._destination_watches.close()
        self._source.client.close()
        self._destination.close()
        self._record_file.save(self._source.to_record())

    def _poll_all(self) -> None:
        self._source.check_usable()
        check_usable(self._destination, permissions.Action.WRITE, self._prefixes)
        if self._source.is_behind and self._source.poll_caught_up():
            self._comparison.request_pass()  # the keys that it still lacks can now be deleted
        if self._status.pending > PENDING_MAX // 2:  # the copier may have had no room for some keys
            self._comparison.request_pass()
        self._poll_change_feeds(min(FEEDS_PER_POLL, len(self._source_feeds)))
        self._copier.undo_destination_writes(self._destination_watches.take_keys(timeout_s=0.0))
        self._copier.retry_pending()
        self._record_file.save(self._source.to_record())
        self._poll_due_s = time.monotonic() + POLL_INTERVAL_S

    def _poll_change_feeds(self, count: int) -> None:
        for _ in range(count):
            changed = self._feed_turns[0].poll()
            self._feed_turns.rotate(-1)
            if changed is not None:
                self._copier.copy(changed)

    def _update_status(self) -> None:
        status = self._status
        status.compared = self._comparison.key_count
        if not self.has_compared_all:
            status.enter(State.COMPARING)
        elif self._source.is_behind:
            status.enter(
                State.DEGRADED,
                f"{self._source.client.url} lacks writes that were mirrored, so keys that it does not know"
                " are kept. If those writes are lost for good, run with --once --accept-source",
            )
        elif status.pending:
            status.enter(State.DEGRADED, "some keys could not be written to the destination")
        else:
            complete_at_s = [feed.complete_at_s for feed in self._source_feeds]
            status.complete_at_s = min(self._collections.due_s, *complete_at_s)
            status.enter(State.FOLLOWING)


class Copier:
    """Makes single keys equal. The methods raise ``CommandError`` if either node fails.

    Callers pass names, never values. A name that is outdated or repeated therefore costs a read, but cannot
    write an old value or count an increment twice.

    A source node that is behind may lack a key only because it has not received it yet. The delete of such a
    key is *withheld* (``Source.may_delete``), and tried again later, like a write that was rejected.
    """

    def __init__(
        self, source: Source, destination: Nodes, status: Status, check_accepted: Callable[[], None]
    ) -> None:
        self._source = source
        self._destination = destination
        self._status = status
        self._check_accepted = check_accepted
        self._own_writes: dict[Key, int] = {}
        """The fingerprints of the writes that the destination has not yet reported as changes."""
        self._pending: dict[Key, None] = {}
        """The keys whose write was rejected or whose delete is withheld, least recently tried first."""

    def copy(self, keys: Iterable[Key]) -> None:
        for batch in batched(dict.fromkeys(keys)):
            self._copy_batch(batch)
        self._status.pending = len(self._pending)

    def repair(self, keys: Sequence[Key]) -> None:
        """Copy keys whose difference may be the work of a mirror that has just replaced this one."""
        if keys:
            self._check_accepted()
        self.copy(keys)

    def undo_destination_writes(self, changed_at_destination: Iterable[Key]) -> None:
        """Overwrite other clients' changes. Skip the keys whose change was the mirror's own write."""
        for batch in batched(changed_at_destination):
            states = zip(batch, read_current_values(self._destination, batch), strict=True)
            self.repair(
                [key for key, state in states if self._own_writes.pop(key, None) != _fingerprint(state)]
            )

    def retry_pending(self) -> None:
        self.repair(list(islice(self._pending, BATCH_KEYS_MAX)))

    def _copy_batch(self, keys: Sequence[Key]) -> None:
        already_reported = self._pending.keys() & keys
        for key in keys:
            self._pending.pop(key, None)
            self._own_writes.pop(key, None)
        for pair, failure in write_differences(self._destination, self._read_pairs(keys)):
            if not failure:
                self._record_write(pair)
            elif self._postpone(pair.key) and pair.key not in already_reported:
                print_note(f"{display_name(pair.key)} {failure}")

    def _read_pairs(self, keys: Sequence[Key]) -> Iterator[KeyPair]:
        """Yield both states of each key, except for the deletes that must be withheld."""
        is_source_checked = False
        destination_states = read_current_values(self._destination, keys)
        for (key, wanted), current in zip(self._source.read(keys), destination_states, strict=True):
            pair = KeyPair(key, wanted, current)
            if pair.action is Action.DELETE:
                if not self._source.may_delete(key):
                    self._postpone(key)
                    continue
                if not is_source_checked:
                    # With --serve-incomplete, a node reports keys as absent that it has merely not copied.
                    self._source.check_usable()
                    is_source_checked = True
            yield pair

    def _record_write(self, pair: KeyPair) -> None:
        if pair.action is Action.DELETE:
            self._status.deleted += 1
        else:
            self._status.written += 1
        if len(self._own_writes) >= OWN_WRITES_MAX:
            self._own_writes.clear()
        self._own_writes[pair.key] = _fingerprint(pair.wanted)

    def _postpone(self, key: Key) -> bool:
        """Remember to retry a key. Return False if too many are waiting."""
        has_room = len(self._pending) < PENDING_MAX
        if has_room:
            self._pending[key] = None
        return has_room


def _fingerprint(state: CurrentValues) -> int:
    return hash(frozenset(state.values))
