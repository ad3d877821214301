"""Merging: entries that came from peers, from their message to the staged state.

A fault in one entry concerns that entry alone: it is refused, counted and logged, and the others of its
message go on. Large entries are fetched first. A job waits until all of its entries are staged, and ends when
they are durable.

While the disk is full, deletes alone are merged: they free space here too. Nobody is told that a rumor with a
value has come, so its sender tries again, and anti-entropy brings the rest once there is room.
"""

from collections.abc import Callable

from kvgossip.errors import CorruptRowError, EncodingError
from kvgossip.model.causality.dot import Dot
from kvgossip.model.crdt.counter import CounterEntry
from kvgossip.model.crdt.entry import Entry, is_renewal, merge_entries
from kvgossip.model.crdt.expiry import CollectionExpiry
from kvgossip.model.crdt.lww_register import LwwRegister
from kvgossip.model.crdt.mv_register import MvRegister
from kvgossip.model.encoding.counters import COUNTED_FORMAT
from kvgossip.model.encoding.entries import decode_clock, decode_entry, encode_entry
from kvgossip.model.encoding.registers import TOUCH_FLAG
from kvgossip.model.gc.resurrection import (
    DEAD,
    REPLACED,
    find_deleted_dots,
    has_outlived,
    with_tombstones,
    without_deleted,
    without_outdated_end,
)
from kvgossip.model.ids import (
    Address,
    Key,
    Kind,
    check_key,
    collection_of,
    elements_of,
    is_element,
    is_history,
)
from kvgossip.model.superseded_dots import OVERTAKEN_MAX
from kvgossip.node.gc.counter_resets import CounterResets
from kvgossip.node.gc.horizon_state import GcHorizonState
from kvgossip.node.interface.effect_queue import EffectQueue
from kvgossip.node.interface.effects import Now
from kvgossip.node.replication.repair_limits import RepairLimits
from kvgossip.node.write_path.group_commit import GroupCommit, Marks
from kvgossip.node.write_path.key_state import find_end
from kvgossip.node.write_path.merge_job import FetchOrigin, GiveOrigin, MergeJob, Origin, RumorOrigin
from kvgossip.protocol.chunk_fetcher import Outcome, Transfers
from kvgossip.protocol.cross_zone.receivers import ZONE_SEQUENCES
from kvgossip.protocol.gossip.replication_log import LOG_SEQUENCES
from kvgossip.protocol.gossip.rumor_mongering import RumorMonger
from kvgossip.store.interface import RowSummary
from kvgossip.wire.messages import Carried, Chunk, Offer, Overtaken

OUTLIVED_ROWS_MAX = 1_000
"""With more rows than this, a set or map counts as one that has outlived an outdated end."""

_KV, _MV = int(Kind.KV), int(Kind.MV)
_Decoded = tuple[int, Carried, Entry]


class Merger:
    """All merge jobs that are not staged yet, and the way to stage them."""

    def __init__(
        self,
        staging: GroupCommit,
        frontiers: GcHorizonState,
        transfers: Transfers,
        rumors: RumorMonger,
        journal: EffectQueue,
        resets: CounterResets,
        limits: RepairLimits,
        *,
        traceless_ms: Callable[[int], int],
    ) -> None:
        """``traceless_ms``: see ``TombstoneCollector.traceless_ms``."""
        self._traceless_ms = traceless_ms
        self._resets = resets
        self._limits = limits
        self._staging = staging
        self._frontiers = frontiers
        self._transfers = transfers
        self._rumors = rumors
        self._journal = journal
        self._doubted: list[Address] = []
        """Who has sent something that was forgotten here."""
        self._fetching: list[MergeJob] = []
        self.refused_count = 0

    def begin(
        self,
        sender: Address,
        origin: Origin,
        entries: tuple[Carried, ...],
        offers: tuple[Offer, ...],
        now: Now,
        overtaken: tuple[Overtaken, ...] = (),
    ) -> None:
        """Merge what a message brought; its job waits in the staging until that is durable.

        Raises ``EncodingError``.
        """
        job = MergeJob(sender, origin, bytearray(len(entries) + len(offers)))
        job.overtaken = {index: decode_clock(data) for index, data in overtaken}
        self._merge(job, list(enumerate(entries)), now)
        for index, offer in enumerate(offers, start=len(entries)):
            self._take_offer(job, index, offer, now)
        if job.fetching and isinstance(origin, RumorOrigin):
            self._fetching = [earlier for earlier in self._fetching if not _is_repeated_by(earlier, job)]
        self._proceed(job)

    def handle_chunk(self, sender: Address, chunk: Chunk, now: Now) -> None:
        """A piece of a large entry came."""
        outcome = self._transfers.handle_chunk(sender, chunk, now.monotonic_ms)
        if outcome is not None:
            self._take_outcome(outcome, now)

    def handle_connected(self, peer: Address, now_ms: int) -> None:
        """There is a new connection with ``peer``."""
        self._transfers.handle_connected(peer, now_ms)

    def handle_timer(self, now: Now) -> None:
        for outcome in self._transfers.handle_timer(now.monotonic_ms):
            self._take_outcome(outcome, now)

    def check_invariants(self) -> None:
        self._transfers.check_invariants()
        assert not self._doubted, "nobody exchanges with whom this node doubts"
        for job in self._fetching:
            assert job.fetching, "a job waits for nothing"
            is_fetched = all(self._transfers.is_active(key, digest) for key, digest in job.fetching)
            assert is_fetched, "a job waits for an entry that is not being fetched"

    @property
    def has_doubted(self) -> bool:
        """True if ``take_doubted`` has something to return."""
        return bool(self._doubted)

    def take_doubted(self) -> list[Address]:
        """Who has sent something that was forgotten here: an exchange tells which of both is right."""
        taken, self._doubted = self._doubted, []
        return taken

    def next_deadline_ms(self) -> int | None:
        return self._transfers.next_deadline_ms()

    def take_unstaged(self) -> list[MergeJob]:
        """Forget the jobs that wait for large entries: what they staged so far was discarded."""
        taken, self._fetching = self._fetching, []
        return taken

    def _take_outcome(self, outcome: Outcome, now: Now) -> None:
        """A transfer ended: stage what it brought for every job that waits for it."""
        name = (outcome.key, outcome.digest)
        if outcome.failure:
            key = repr(outcome.key[1:81])
            self._journal.log("transfer-failed", peer=outcome.source, key=key, reason=outcome.failure)
        for job in [job for job in self._fetching if name in job.fetching]:
            self._fetching.remove(job)
            index = job.fetching.pop(name)
            if outcome.data is not None:
                self._merge(job, [(index, Carried(outcome.key, outcome.data))], now)
            elif isinstance(job.origin, RumorOrigin) and (outcome.failure or not _is_from_zone(job.origin)):
                continue  # no answer: to its sender the contact did not happen
            else:
                job.refused_count += 1
            self._proceed(job)

    def _proceed(self, job: MergeJob) -> None:
        if job.fetching:
            self._fetching.append(job)
        elif not (job.lacks_room and isinstance(job.origin, RumorOrigin)):  # else it gets no answer
            self._staging.stage_job(job)

    def _merge(self, job: MergeJob, entries: list[tuple[int, Carried]], now: Now) -> None:
        """Stage entries, each with its index in the message; a refused one is counted and named."""
        staging = self._staging
        unknown = self._without_known(job, self._decode(job, entries))
        if not unknown:
            return
        marks = staging.read_marks([entry.key for _, entry, _ in unknown])
        is_usual = staging.why_full is None and not self._is_judged(job.origin)
        gone_ms = self._traceless_ms(now.wall_ms)
        values: list[LwwRegister] = []
        for index, entry, theirs in unknown:
            if (
                is_usual
                and isinstance(theirs, LwwRegister)
                and index not in job.overtaken
                and theirs.after_expiry(gone_ms) is theirs
            ):
                # Nearly always. ``_stage`` would do the same, for three times the cost.
                digest = staging.stage_value(entry, theirs, marks, job.sender)
                if digest is not None:
                    job.was_news[index] = 1
                    job.news.append((entry.key, digest))
                    values.append(theirs)
                    continue
            try:
                self._stage(job, index, entry, theirs, marks, now)
            except (EncodingError, CorruptRowError) as error:
                self._refuse(job, entry.key, error)
        if values:
            staging.stamps.observe_all([theirs.stamp for theirs in values], now)
            staging.stage_many_dots([theirs.dot for theirs in values])

    def _decode(self, job: MergeJob, entries: list[tuple[int, Carried]]) -> list[_Decoded]:
        decoded = []
        for index, entry in entries:
            try:
                decoded.append((index, entry, decode_entry(check_key(entry.key), entry.data)))
            except EncodingError as error:
                self._refuse(job, entry.key, error)
        return decoded

    def _without_known(self, job: MergeJob, decoded: list[_Decoded]) -> list[_Decoded]:
        """Leave out rumors of what this node holds already."""
        if not isinstance(job.origin, RumorOrigin):
            return decoded
        lacked = self._staging.lacked(
            [theirs.dot for _, _, theirs in decoded if isinstance(theirs, LwwRegister)]
        )
        if len(lacked) == len(decoded):
            return decoded
        unknown = []
        for index, entry, theirs in decoded:
            if self._is_known(job, entry, theirs):
                self._take_overtaken(job, index)
            else:
                unknown.append((index, entry, theirs))
        return unknown

    def _is_judged(self, origin: Origin) -> bool:
        """True if even a plain value may be one that was deleted and forgotten here."""
        return not isinstance(origin, RumorOrigin) and (
            origin.is_behind or origin.frontier != self._frontiers.name
        )

    def _is_known(self, job: MergeJob, entry: Carried, theirs: Entry) -> bool:
        """True for a rumor of what this node holds already.

        The dots of an ``mv`` entry do not decide that: it may have seen more than the one held here. Nor does
        that of a ``kv`` tombstone: it may be the husk of the value that is held here.
        """
        if not self._staging.holds(theirs.dots()):
            return False
        digest = self._staging.digest_of(entry.key, entry.data)
        if not isinstance(theirs, LwwRegister):
            mark = self._staging.find_mark(entry.key, {})
            if mark is None or mark.digest != digest:
                return False
        elif theirs.value is None:
            mark = self._staging.find_mark(entry.key, {})
            if mark is not None and mark.stamp == theirs.stamp and mark.digest != digest:
                return False
        self._rumors.note_known(entry.key, digest, job.sender)
        return True

    def _stage(
        self, job: MergeJob, index: int, entry: Carried, theirs: Entry, marks: Marks, now: Now
    ) -> None:
        key, data = entry
        staging = self._staging
        mark = staging.find_mark(key, marks)
        is_given_back = False
        judged = self._judge(job, index, key, mark, theirs)
        if judged is None:
            return
        if mark is None:
            judged = self._without_collected(job, index, judged, now)
        held = None
        if isinstance(judged, CounterEntry):
            held = self._held(key, mark)
            judged = self._corrected(job, index, key, held, judged)
        if key[0] > _MV:
            judged = self._without_ended(key, judged)
        if judged is not theirs:
            theirs, data = judged, encode_entry(judged)
            is_given_back = isinstance(job.origin, FetchOrigin)
        news, is_lagging = self._merge_data(key, mark, theirs, data, held)
        if news is not None and not theirs.is_tombstone and staging.why_full is not None:
            self._refuse_for_room(job)
            return
        staging.stamps.observe(theirs.last_stamp, now)
        staging.stage_dots(theirs.known_dots())
        self._take_overtaken(job, index)
        if is_lagging or is_given_back:
            job.lagging.append(key)
        if news is None:
            return
        job.was_news[index] = 1
        merged, merged_data, is_renewed = news
        if is_history(key):
            staging.note_history()
        elif (
            key[0] > _MV
            or merged_data[0] == COUNTED_FORMAT
            or (key[0] == _KV and merged_data[1] & TOUCH_FLAG)
        ):
            staging.note_types()
        digest = staging.stage_entry(
            key,
            merged,
            merged_data,
            replaced=mark,
            source=job.sender,
            becomes_hot=False,
            overtaken=() if index not in job.overtaken else job.overtaken[index].dots(OVERTAKEN_MAX),
            is_renewal=is_renewed,
        )
        job.news.append((key, digest))

    def _take_overtaken(self, job: MergeJob, index: int) -> None:
        """This node holds the effect of an entry, so it holds that of all writes which that has overtaken."""
        if index in job.overtaken:
            self._staging.stage_clock(job.overtaken[index])

    def _judge(
        self, job: MergeJob, index: int, key: Key, mark: RowSummary | None, theirs: Entry
    ) -> Entry | None:
        """What is to be merged of an entry, as some may be forgotten here; None if nothing is."""
        origin, is_late = job.origin, False
        is_retired = mark is None and self._frontiers.retires(theirs)
        if is_retired and not isinstance(theirs, CollectionExpiry):
            return None
        if isinstance(origin, RumorOrigin):  # the dot of a plain ``kv`` entry is not known here
            may_be_dead = not isinstance(theirs, LwwRegister) or theirs.touch is not None
        else:
            is_late = origin.frontier != self._frontiers.name  # a large entry was fetched for so long
            may_be_dead = origin.is_behind or is_late
        dead = self._find_dead(key, mark, theirs, origin) if may_be_dead else None
        if not dead:
            return None if is_retired else theirs
        match origin:
            case FetchOrigin() if not is_late:
                return with_tombstones(theirs, dead)  # the sender is given it back
            case GiveOrigin() if not is_late:
                alive = without_deleted(theirs, dead)
                if mark is not None and isinstance(theirs, CollectionExpiry):  # the row here would lose to it
                    alive = with_tombstones(theirs, dead)
                job.verdicts[index] = DEAD if mark is None and alive is None else REPLACED
                return alive
        # Either its sender has missed a frontier, or this node has lost a row. A new exchange tells.
        self._doubted.append(job.sender)
        job.refused_count += is_late
        return None

    def _without_collected(self, job: MergeJob, index: int, theirs: Entry, now: Now) -> Entry:
        """The husk of an expired value whose row was collected here; the same object for any other entry.

        The sender has missed that sweep, usually because it was restarted. If the value were taken for a
        repair, both nodes would keep returning it to each other. So the sender gets the husk instead.

        A wrong clock alone cannot cause this: the frontier must cover the write, so this node has held it,
        and its row must be gone.
        """
        husk = theirs.after_expiry(self._traceless_ms(now.wall_ms))
        if husk is theirs or not self._frontiers.retires(husk):
            return theirs
        if isinstance(job.origin, GiveOrigin):
            job.verdicts[index] = REPLACED
        return husk

    def _find_dead(self, key: Key, mark: RowSummary | None, theirs: Entry, origin: Origin) -> frozenset[Dot]:
        """The writes in an entry that were deleted here, and forgotten."""
        mine, is_rumor = self._held(key, mark), isinstance(origin, RumorOrigin)
        dead = find_deleted_dots(mine, theirs, lambda dot: self._staging.holds((dot,)), is_rumor=is_rumor)
        return (
            frozenset()
            if dead and isinstance(theirs, CollectionExpiry) and self._has_passed(key, theirs)
            else dead
        )

    def _has_passed(self, whole: Key, row: CollectionExpiry) -> bool:
        """True if an outdated end may have passed here while it was in force, rather than been removed.

        Then its sender keeps it, and so removes what it alone wrote to the set or map before.
        """
        frontier = self._frontiers.effective
        if row.end.at_ms > frontier.closed_ms:
            return False
        return not any(
            looked == OUTLIVED_ROWS_MAX or has_outlived(decode_entry(key, data), row.end, frontier.seen)
            for looked, (key, data) in enumerate(self._staging.scan(*elements_of(whole)))
        )

    def _corrected(
        self, job: MergeJob, index: int, key: Key, mine: Entry | None, theirs: CounterEntry
    ) -> CounterEntry:
        """A number without the sums and the end of an earlier life, whose row was forgotten here."""
        frontier = self._frontiers.effective
        corrected = without_outdated_end(mine, self._resets.applied(key, theirs, mine), frontier)
        if corrected is not theirs and isinstance(job.origin, GiveOrigin) and job.origin.is_behind:
            job.verdicts[index] = REPLACED
        return corrected

    def _held(self, key: Key, mark: RowSummary | None) -> Entry | None:
        data = None if mark is None else self._staging.find(key)
        return None if data is None else decode_entry(key, data)

    def _without_ended(self, key: Key, theirs: Entry) -> Entry:
        """An element without what is over for good, as its set or map has ended: it was removed here."""
        ended_ms = self._frontiers.effective.ended_ms
        if not ended_ms or not is_element(key) or not isinstance(theirs, MvRegister | CounterEntry):
            return theirs
        end = find_end(self._staging, collection_of(key))
        return theirs if end is None else theirs.closed(end.cut(ended_ms))

    def _merge_data(
        self, key: Key, mark: RowSummary | None, theirs: Entry, data: bytes, held: Entry | None
    ) -> tuple[tuple[Entry, bytes, bool] | None, bool]:
        """The merge and its bytes, if that is news, and whether its sender lags behind it. The bool in the
        news is True if that only renews a value. ``held``: the entry here, if it was decoded already.

        Of a plain ``kv`` entry the stamp decides nearly always, and ours need not be read for it. But the
        mark of a number that was added to has no stamp: no write supersedes an add that it has not seen.
        """
        if isinstance(theirs, LwwRegister) and (mark is None or mark.stamp):
            if mark is None or theirs.stamp > mark.stamp:
                return (theirs, data, False), False
            if theirs.stamp < mark.stamp:
                return None, True
        mine = None if mark is None else self._staging.find(key)
        if held is None and mine is not None:
            held = decode_entry(key, mine)
        merged = merge_entries(held, theirs)
        if merged is held:
            return None, mine != data
        is_renewed = is_renewal(held, merged)
        if merged == theirs:
            return (merged, data, is_renewed), False
        return (merged, encode_entry(merged), is_renewed), True

    def _refuse(self, job: MergeJob, raw_key: bytes, error: Exception) -> None:
        job.refused_count += 1
        self.refused_count += 1
        self._journal.log("entry-refused", peer=job.sender, key=repr(raw_key[:80]), reason=str(error))

    def _refuse_for_room(self, job: MergeJob) -> None:
        job.lacks_room = True
        job.refused_count += 1

    def _take_offer(self, job: MergeJob, index: int, offer: Offer, now: Now) -> None:
        """Fetch an offered entry, unless this node holds its effect already."""
        bandwidth = None if isinstance(job.origin, RumorOrigin) else self._limits.bandwidth_to(job.sender)
        if isinstance(job.origin, RumorOrigin) and self._staging.holds(offer.dots):
            self._rumors.note_known(offer.key, offer.digest, job.sender)
        elif self._has_version(offer):  # it came by another way while the offer was under way
            return
        elif self._staging.why_full is not None:  # only values are so large
            self._refuse_for_room(job)
        elif self._transfers.begin(offer, job.sender, now.monotonic_ms, bandwidth):
            job.fetching[(offer.key, offer.digest)] = index
        else:
            job.refused_count += 1

    def _has_version(self, offer: Offer) -> bool:
        try:
            mark = self._staging.find_mark(offer.key, {})
        except CorruptRowError:
            return False  # the merge reports it
        return mark is not None and mark.digest == offer.digest and self._staging.holds(offer.dots)


def _is_from_zone(origin: RumorOrigin) -> bool:
    """True for a push from another zone. Its sender needs an answer even if an offer was overwritten."""
    return ZONE_SEQUENCES <= origin.sequence < LOG_SEQUENCES


def _is_repeated_by(earlier: MergeJob, job: MergeJob) -> bool:
    """True if the sender has given up on the push of ``earlier``, and offers the same entries in ``job``."""
    is_rumor = isinstance(earlier.origin, RumorOrigin) and earlier.sender == job.sender
    return is_rumor and not earlier.news and earlier.fetching.keys() <= job.fetching.keys()
