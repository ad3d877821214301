"""One node without a world: the sans-I/O replica.

Inputs are plain calls with the time; effects are values, taken by ``take_effects``. The replica owns the
machines (``node/components.py``). A message goes to the machine that it concerns (``node/inbound.py``).
Entries are merged through ``GroupCommit``, and whoever waits for them gets an answer once they are durable
(``node/commit_handler.py``). After an input the machines react to each other (``node/component_registry.py``).

The rule that makes the others simple: nothing leaves before it is durable. Whatever is sent is read from
committed rows and clocks; answers that were decided on staged rows wait for their batch.
"""

from collections.abc import Callable, Iterable, Sequence
from dataclasses import replace
from random import Random

import kvgossip
from kvgossip.errors import StoreError
from kvgossip.model.aggregate import Aggregate
from kvgossip.model.causality.dot import Dot
from kvgossip.model.causality.node_clock import NodeClock
from kvgossip.model.cluster_secret import ClusterSecret
from kvgossip.model.crdt.entry import Entry
from kvgossip.model.digest import format_digest
from kvgossip.model.gc.horizon import GcHorizon
from kvgossip.model.history.policy import Policies
from kvgossip.model.ids import Address, Key, ReplicaId, StartNumber
from kvgossip.model.tokens.checkpoints import Checkpoints
from kvgossip.model.tokens.session_token import Session
from kvgossip.model.tokens.watch_token import WatchToken
from kvgossip.node.commit_handler import Commits
from kvgossip.node.component_registry import Machine
from kvgossip.node.components import Components
from kvgossip.node.gc.coordinator import GcStatus
from kvgossip.node.health import Vitals
from kvgossip.node.inbound import Dispatch
from kvgossip.node.interface.effects import Commit, Done, Effect, Now
from kvgossip.node.interface.identity import NodeProfile, next_identity
from kvgossip.node.interface.results import Left, Outcome, Outcomes, Refusal, Refused, Ticket, Unneeded
from kvgossip.node.interface.status import Checked, Lag, MemberStatus, Status
from kvgossip.node.lifecycle.bootstrap import Stage
from kvgossip.node.lifecycle.graceful_leave import LEAVE_TIMEOUT_MS
from kvgossip.node.outbound import Sending
from kvgossip.node.replication.write_acks import Goal
from kvgossip.node.watches.cursor import Target, Watch
from kvgossip.node.write_dispatch import stage_changes
from kvgossip.node.write_path.committed_rows import RowError, Rows
from kvgossip.node.write_path.group_commit import NOTHING_AHEAD
from kvgossip.node.write_path.merge_job import RumorOrigin
from kvgossip.node.write_path.operations import Change
from kvgossip.node.write_path.register_writes import keys_read_by
from kvgossip.node.write_path.transaction import StagedStore, Transaction
from kvgossip.store.interface import Batch, Store

__all__ = ["NodeProfile", "Replica"]

REFRESH_MS = 500
"""Reads that want fresh data cause no more exchanges than one in this time."""


class Replica:
    """One node without a world. Not for more than one thread."""

    def __init__(
        self,
        profile: NodeProfile,
        *,
        store: Store,
        secret: ClusterSecret,
        rng: Random,
        start_number: StartNumber,
        now: Now,
        lost_rows: bool = False,
    ) -> None:
        """Adopt what ``store`` holds. The first effect is a ``Commit`` of the new generation.

        ``lost_rows``: the store may lack rows that it held, so dots are issued under a new id. Raises
        ``StoreError`` or ``EncodingError`` if the store's own records cannot be read.
        """
        self._secret = secret
        self._next_ticket = 1
        self._refresh_ms = 0
        """``refresh`` does nothing before this."""
        self._machines = machines = Components(
            profile,
            next_identity(store, rng, start_number),
            store=store,
            cluster=secret.cluster,
            rng=rng,
            lost_rows=lost_rows,
            now=now,
        )
        self._roster = machines.roster
        self._journal = machines.journal
        self._outbox = machines.outbox
        self._rows = machines.rows
        self._staging = machines.staging
        self._admission = machines.admission
        self._clock = machines.clock
        self._me = machines.me
        self._peers = machines.peers
        self._spreading = machines.spreading
        self._exchanges = machines.exchanges
        self._commits = Commits(machines)
        self._dispatch = Dispatch(machines)
        self._sending = Sending(machines)
        self._catching_up = machines.catching_up
        self._me.stage()
        self.handle_seeds(profile.seeds, now)
        self._catching_up.begin(now.monotonic_ms)

    # -- inputs: clients

    def write(self, writes: Sequence[Change], now: Now) -> Ticket:
        """Changes in order, each for itself. ``Done`` carries their ``Outcomes`` once all are durable."""
        ticket = self._take_ticket()
        refused = self._admission.refusal()
        if refused is not None:
            self._journal.add(Done(ticket, Outcomes.refused(refused, len(writes))))
            return ticket
        ahead = self._staging.read_ahead(keys_read_by(writes))
        outcomes = stage_changes(self._machines, writes, ahead, self._clock.corrected(now))
        return self._answer_writes(ticket, outcomes, now)

    def transact(self, body: Callable[[Transaction], None], now: Now) -> Ticket:
        """Call ``body``, which may read and write. ``Done`` carries ``Outcomes`` once all that is durable.

        The first outcome is that of the commit, ``Unneeded`` or ``Refused``. Those of the writes follow.
        """
        ticket, staging, corrected = self._take_ticket(), self._staging, self._clock.corrected(now)
        staged, refused = StagedStore(self._machines.store, staging), self._admission.refusal()

        def stage(writes: Sequence[Change]) -> list[Outcome]:
            refusal = refused or self._admission.refusal(has_begun=True)
            if refusal is not None:
                return [refusal] * len(writes)
            staged.note(writes)
            ahead = staging.read_ahead(keys_read_by(writes)) if len(writes) > 1 else NOTHING_AHEAD
            return stage_changes(self._machines, writes, ahead, corrected)

        if refused is None:
            transaction = Transaction(Rows(staged), stage, lambda: staging.clock, corrected.wall_ms)
        else:  # perhaps no commit will follow, so it must not read what waits for one
            transaction = Transaction(self._rows, stage, lambda: self.clock, corrected.wall_ms)
        body(transaction)
        outcomes = [Unneeded(), *transaction.outcomes]
        if refused is None:
            return self._answer_writes(ticket, outcomes, now)
        self._journal.add(Done(ticket, Outcomes(tuple(outcomes))))
        return ticket

    def check(self, now: Now) -> Ticket:
        """Ask all members for their roots; ``Done`` carries a ``Checked`` after 2 s at the latest.

        A node whose start is not durable asks no member, and ``Checked`` is empty.
        """
        ticket = self._take_ticket()
        if not self._admission.is_started:
            self._journal.add(Done(ticket, Checked(())))
            return ticket
        self._machines.checks.begin(ticket, now.monotonic_ms)
        self._react(now)
        return ticket

    def find_copies(self, dot: Dot, now: Now, *, goal: Goal | None = None, wait_ms: int = 0) -> Ticket:
        """Ask the members who has a write. ``Done`` carries ``Copies`` after 2 s at the latest.

        With a ``goal`` it does once that is reached, or after ``wait_ms``.
        """
        ticket = self._take_ticket()
        if goal is not None:
            self._spreading.end_pause(now.monotonic_ms)
        self._machines.copies.begin(ticket, dot, goal, wait_ms, now.monotonic_ms)
        self._react(now)
        return ticket

    def refresh(self, now: Now) -> None:
        """Compare this node's data with that of others soon, if that was not just done."""
        if now.monotonic_ms >= self._refresh_ms:
            self._refresh_ms = now.monotonic_ms + REFRESH_MS
            self._exchanges.schedule.want_each(now.monotonic_ms)
            self._react(now)

    def leave(self, now: Now, timeout_ms: int = LEAVE_TIMEOUT_MS) -> Ticket:
        """Hand all writes over to peers that stay, then announce that this node leaves.

        ``Done`` carries ``Left`` within ``timeout_ms``. Writes are not refused here: stop them before.
        """
        ticket = self._take_ticket()
        if not self._admission.is_started:  # no peer has heard of this start
            self._journal.add(Done(ticket, Left(0, self.count_unconfirmed())))
            return ticket
        self._machines.leaving.begin(ticket, now.monotonic_ms, timeout_ms)
        self._react(now)
        return ticket

    def watch(
        self,
        target: Target,
        on_news: Callable[[], None],
        *,
        seen: WatchToken | None,
        anew: str = "",
        now: Now,
    ) -> Watch:
        """Follow some keys: call ``take`` of the watch, and again after ``on_news``. Hand it back to
        ``end_watch``.

        ``seen`` is what the client has been shown before, ``anew`` why that is of no use. ``on_news`` must
        not raise, and calls nothing of this replica.
        """
        watch = self._machines.watching.begin(target, on_news, seen=seen, anew=anew, now=now)
        self._roster.note_input(self._machines.watching)
        return watch

    def seen_now(self, target: Target, now: Now) -> WatchToken:
        """What a client has seen that wants to be shown only what changes from now on."""
        return self._machines.watching.seen_now(target, now)

    def end_watch(self, watch: Watch) -> None:
        """Nobody takes from it any more."""
        self._machines.watching.end(watch)
        self._roster.note_input(self._machines.watching)

    def set_tags(self, tags: tuple[tuple[str, str], ...], now: Now) -> None:
        """Announce other tags, sorted by key, until the next start.

        Raises ``EncodingError`` if there are too many, or one is too long or not printable; nothing changes.
        """
        table = self._peers.membership.table
        me = replace(table.me, tags=tags)
        me.check()
        table.set_me(me)
        self._react(now)

    def move(self, peer: Address, api: str, now: Now) -> None:
        """Announce other addresses for this node, until the next start. Its links must be opened anew.

        Raises ``EncodingError`` if one is too long; nothing changes.
        """
        table = self._peers.membership.table
        me = replace(table.me, peer=peer, api=api)
        me.check()
        self._me.move(peer, api)
        self._exchanges.move(peer)
        table.set_me(me)
        self._spreading.handle_members(now.monotonic_ms)
        self._react(now)

    def forget(self, replica: ReplicaId, now: Now) -> bool:
        """Have the cluster forget a member that is down or has left. False if it is present, or unknown."""
        is_forgotten = self._peers.membership.forget(replica)
        self._react(now)
        return is_forgotten

    def declare_complete(self, now: Now) -> Ticket:
        """Accept this node's copy as complete, because its source is gone for good.

        ``Done`` carries ``Unneeded`` once that is durable, or ``Refused``. A complete node is unaffected.
        """
        ticket = self._take_ticket()
        refused = self._admission.refusal()
        if refused is not None:
            self._journal.add(Done(ticket, refused))
            return ticket
        self._catching_up.declare_complete(now.monotonic_ms)
        self._staging.answer(ticket, Unneeded())
        self._react(now)
        return ticket

    def note_backup(self, taken_ms: int, now: Now) -> None:
        """A good backup was taken of what this node held at the wall time ``taken_ms``."""
        self._machines.last_backup.note(taken_ms)
        self._react(now)

    # -- inputs: the world

    def receive(self, sender: Address, data: bytes, now: Now) -> None:
        """A frame from the peer at ``sender``. Never raises for what is in it: it is counted instead."""
        if self._admission.is_started:
            if self._dispatch.receive(sender, data, now):
                self._react_to_news(now, self._peers, self._exchanges, self._machines.merging)
            else:
                self._react(now)

    def handle_late(self, now: Now) -> None:
        """The deadline passed some time ago.

        Call this before the frames that came meanwhile are received, and ``handle_timer`` after them.
        """
        if self._admission.is_started:
            self._peers.membership.handle_late(now.monotonic_ms)
            self._roster.note_any_input()

    def handle_timer(self, now: Now) -> None:
        """Do what is due. Called early, late or twice, it is harmless."""
        self._commits.handle_timer(now.monotonic_ms)
        if not self._admission.is_started:
            self._catching_up.look(now.monotonic_ms)
        elif self._roster.is_due_alone(self._spreading, now.monotonic_ms):
            self._spreading.handle_timer(now.monotonic_ms)
            self._react_to_news(now)
        else:
            self._roster.handle_timer(now)
            self._react(now)

    def handle_advertised(self, dialled: Address, advertised: Address) -> None:
        """The node that was reached at ``dialled`` calls itself ``advertised``.

        To be called before the ``handle_connected`` of that connection.
        """
        self._peers.kinship.search.note_advertised(dialled, advertised)
        self._peers.membership.handle_advertised(dialled, advertised)

    def handle_connected(self, to: Address, now: Now) -> None:
        """There is a new connection with ``to``, whoever opened it."""
        if self._admission.is_started:
            self._peers.greet(to)
            self._machines.merging.handle_connected(to, now.monotonic_ms)
            self._exchanges.handle_connected(to, now.monotonic_ms)
            self._react(now)

    def handle_send_failed(self, to: Address, now: Now) -> None:
        """Some frames for ``to`` were dropped. Anti-entropy mends what they carried."""
        self._journal.count("sends_failed")
        self._peers.handle_send_failed(to, now.monotonic_ms)
        self._spreading.handle_send_failed(to, now.monotonic_ms)
        self._exchanges.handle_send_failed(to, now.monotonic_ms)
        self._machines.leaving.handle_send_failed(to)
        self._react(now)

    def handle_refused(self, now: Now) -> None:
        """Another node is there, and refuses to open a connection with this one."""
        self._catching_up.handle_refused(now.monotonic_ms)

    def handle_seeds(self, seeds: Sequence[Address], now: Now) -> None:
        """The seeds were resolved again."""
        self._peers.set_seeds(seeds)
        self._machines.proof.set_seeds(seeds)

    def handle_pending_seeds(self, seeds: Sequence[Address], now: Now) -> None:
        """A connection to each of these seeds is open or in progress. An empty node waits for their Hello."""
        self._catching_up.handle_pending_seeds(seeds)
        if self._admission.is_started:
            self._react(now)

    def join(self, address: Address, now: Now) -> None:
        """An operator wants this cluster and that of the node at ``address`` to be one."""
        self._peers.join(address)
        self._react(now)

    def handle_vitals(self, vitals: Vitals, now: Now) -> None:
        """What the runtime has measured of its process and machine, every few seconds."""
        if self._admission.is_started:
            self._machines.vitals.handle_vitals(vitals, now)
            self._react(now)

    def sample_lag(self, now: Now) -> None:
        """Take the sample that ``lag`` needs once a second. It has no effects and moves no deadline."""
        self._machines.lag.sample(now)

    def handle_committed(self, batch: Batch, now: Now) -> None:
        """The batch of the last ``Commit`` is durable."""
        staged = self._commits.finish(batch, now)
        is_unproven = self._machines.proof.is_needed
        if is_unproven:
            self._machines.proof.handle_timer(now)
        if is_unproven or not all(isinstance(job.origin, RumorOrigin) for job in staged.jobs):
            self._react(now)
        else:
            self._react_to_news(now)

    def handle_commit_failed(self, batch: Batch, error: StoreError, now: Now) -> None:
        """The batch was not stored, or may not be. Everything staged on top of it is refused too."""
        self._commits.fail(error, now.monotonic_ms)
        self._react(now)

    # -- queries, of committed rows only

    def get(self, key: Key) -> Entry | None:
        """Raises ``CorruptRowError``."""
        return self._rows.get(key)

    def read(self, key: Key) -> tuple[Entry, str] | None:
        """An entry and its version, which is the same on every node that holds the same.

        Raises ``CorruptRowError``.
        """
        return self._rows.read(key)

    def read_many(self, keys: Sequence[Key]) -> list[tuple[Entry, str] | RowError | None]:
        """What ``read`` returns or raises for each of ``keys``, for half of what that costs."""
        return self._rows.read_many(keys)

    def scan(
        self, start: Key, end: Key | None, *, rows_max: int, bytes_max: int, reverse: bool = False
    ) -> list[tuple[Key, Entry, str]]:
        """Keys in order with their entries and versions, as ``Store.scan`` finds them; tombstones included.

        Raises ``CorruptRowError``.
        """
        return self._rows.scan(start, end, rows_max=rows_max, bytes_max=bytes_max, reverse=reverse)

    def scan_bytes(
        self, start: Key, end: Key, *, rows_max: int, bytes_max: int
    ) -> Sequence[tuple[Key, bytes]]:
        """The same without decoding, for who only counts."""
        return self._rows.scan_bytes(start, end, rows_max=rows_max, bytes_max=bytes_max)

    def hash_of(self, key: Key) -> int:
        """The position of a key in the Merkle tree: 64 bits, the same on all nodes of a cluster."""
        return self._staging.hash_of(key)

    def find_keys(self, first_hash: int, last_hash: int, *, rows_max: int) -> list[Key]:
        """The keys of the rows between two such positions, in their order. Raises ``CorruptRowError``."""
        places = self._machines.store.scan_places(first_hash, last_hash, rows_max=rows_max, after=None)
        return [key for _, key in places]

    @property
    def may_have_collections(self) -> bool:
        """False if this node has never stored or staged a set or a map."""
        return self._staging.has_types

    @property
    def history_policies(self) -> Policies:
        return self._machines.policy_table.policies

    def status(self) -> Status:
        root = self._machines.store.tree.root
        return Status(
            name=self._machines.profile.name,
            cluster=self._secret.cluster,
            cluster_id=self._peers.kinship.identity.id.hex(),
            software=kvgossip.__version__,
            replica=self._me.identity.replica,
            generation=self._me.identity.generation,
            start_number=self._me.identity.start_number,
            root=format_digest(root.sum),
            entry_count=root.row_count,
            clock=self._staging.committed_clock,
            is_started=self._admission.is_started,
            read_only_because=self.read_only_because,
            clock_correction_ms=self._clock.correction_ms,
            hot_rumor_count=self._spreading.hot_count,
            census=self._machines.recount.census,
            counters=self._counters(),
        )

    @property
    def clock(self) -> NodeClock:
        """The writes whose effect this node shows."""
        return self._staging.committed_clock

    @property
    def frontier(self) -> GcHorizon:
        """What this node may forget."""
        return self._machines.frontiers.effective

    def go_on(self, session: Session, dots: Iterable[Dot]) -> Session:
        """The session of a client that was just shown ``dots`` here. None of them means: nothing is there.

        The same object, if that says nothing new.
        """
        frontiers = self._machines.frontiers
        session = session.with_dots(dots, self._staging.committed_clock, frontiers.effective)
        return session.needing(frontiers.heard_name) if frontiers.is_judged else session

    @property
    def checkpoints(self) -> Checkpoints:
        """What keeps the watch tokens of this node short."""
        return self._machines.watching.checkpoints

    def find_frontier(self, name: int) -> NodeClock | None:
        """What the frontier or checkpoint with this name had seen; None if this node does not know it."""
        return self._machines.watching.find_frontier(name)

    def staleness_ms(self, now: Now) -> int | None:
        """How long ago this node had all that some other node had: an estimate of how old its data may be.

        None if it has not compared its data since it started, 0 if there is no other node.
        """
        return self._machines.staleness_ms(now)

    def synchronized_since(self, monotonic_ms: int) -> set[ReplicaId]:
        """The members of which anti-entropy has brought all that they held at that time."""
        return self._machines.checks.synchronized_since(monotonic_ms)

    def lag(self, now: Now) -> Lag | None:
        """Estimate how far this node is behind its peers; None if it is not known to be behind."""
        return self._machines.lag.read(now.monotonic_ms)

    def count_unconfirmed(self) -> int:
        """How many writes some member may lack, as far as earlier exchanges tell."""
        return self._machines.leaving.count_unconfirmed()

    def count_backlog(self, owed: NodeClock) -> int:
        """An upper bound of the writes of ``owed`` that a leave would still have to hand over."""
        return self._machines.leaving.count_backlog(owed)

    def retirement(self) -> GcStatus:
        """What waits to be forgotten for good, and why."""
        return self._machines.retirement.status()

    @property
    def read_only_because(self) -> str | None:
        """Why this node refuses writes, or values alone; None if it takes them."""
        return self._admission.read_only_because

    def refusal_of_values(self) -> Refused | None:
        """Why this node would refuse a value now, although it may take a delete."""
        return self._admission.refusal() or self._admission.refusal_of_values()

    @property
    def is_overloaded(self) -> bool:
        """True while writes are refused because too much waits for the disk."""
        refused = self._admission.refusal()
        return refused is not None and refused.reason is Refusal.OVERLOADED

    @property
    def troubles(self) -> tuple[str, ...]:
        """Why other nodes do not choose this one to serve: as last announced, and the state of its disk."""
        announced, trouble = self._peers.membership.table.me.troubles, self._admission.trouble
        return announced if trouble is None else tuple(sorted({*announced, trouble}))

    @property
    def is_catching_up(self) -> bool:
        """True if this node may lack what another one holds, and must not serve before it has that."""
        return self._catching_up.is_needed

    @property
    def is_incomplete(self) -> bool:
        """True if this node knows that its cluster has data that it has not copied.

        A key that is absent here may then exist. False in a new cluster, and for an isolated complete node.
        """
        return self._catching_up.is_incomplete

    @property
    def cluster_id(self) -> bytes:
        return self._peers.kinship.identity.id

    @property
    def has_joined_data(self) -> bool:
        """True if this node has joined another cluster that holds data, since it started."""
        return self._peers.kinship.joined_through is not None

    @property
    def is_looking(self) -> bool:
        """True while an empty node waits for its seeds to answer."""
        return self._catching_up.stage is Stage.LOOKING

    @property
    def has_lasting_writer(self) -> bool:
        """False while adds to numbers have an id that the next start will not have, which costs space in each
        (``node/write_path/writer_id.py``)."""
        return not (self._staging.has_types and self._machines.proof.is_needed)

    @property
    def why_incomplete(self) -> str | None:
        """Why this node may lack what others hold, to be said after "the node"; None if it is whole.

        It may serve nevertheless, if nobody can be reached who has it.
        """
        return self._catching_up.why_incomplete

    @property
    def last_backup_ms(self) -> int | None:
        """The wall time of the last good backup that was taken of this node; None if there is none."""
        return self._machines.last_backup.taken_ms

    @property
    def clock_correction_ms(self) -> int:
        """What is added to this node's wall clock, because most others' differ from it; usually 0."""
        return self._clock.offsets.correction_ms

    @property
    def spared_count(self) -> int:
        """How many versions this node has not passed on, because their writer said that all had them."""
        return self._spreading.spared_count

    @property
    def writer(self) -> ReplicaId:
        """The id that this node issues dots under now."""
        return self._staging.writer.id

    def is_stranger(self, address: Address) -> bool:
        """True if the node that was reached at ``address`` belongs to another cluster."""
        return self._peers.kinship.strangers.is_at(address)

    @property
    def may_be_copy(self) -> bool:
        """True if the data directory was last used elsewhere, and names members that it could disturb."""
        return self._staging.writer.has_moved and bool(self._peers.membership.table.peers)

    def wall_ms(self, now: Now) -> int:
        """The wall time that stamps and expiries go by: this node's clock, or most others' if it is wrong."""
        return self._clock.wall_ms(now)

    def clock_offset_ms(self, replica: ReplicaId) -> int | None:
        """How far the raw clock of a member is ahead of this node's; None before it has said."""
        return self._clock.offsets.offset_ms(replica)

    def members(self, now: Now) -> list[MemberStatus]:
        """This node first, then the others by name."""
        me, *others = self._peers.statuses(now)
        return [replace(me, member=replace(me.member, troubles=self.troubles)), *others]

    @property
    def has_majority(self) -> bool:
        """True if more than half of the awaited members are present. Otherwise none is forgotten by time."""
        return self._peers.membership.table.has_majority

    def aggregate(self, metric: str, now: Now) -> Aggregate | None:
        """A metric over the cluster, as this node estimated it last; None before the first estimate.

        Raises ``ValueError`` for an unknown metric: they are ``METRICS`` of ``model/aggregate.py``.
        """
        return self._machines.aggregation.aggregate(metric, now.monotonic_ms)

    def sample_member(self, now: Now) -> MemberStatus | None:
        """One random member that is live and fit, other than this node; None if there is none."""
        return self._peers.sample(now)

    # -- outputs

    def take_effects(self, *, may_commit: bool = True) -> list[Effect]:
        """Everything to be done since the last call, in order.

        Without ``may_commit`` the next batch goes on gathering, until a call with it.
        """
        batch = self._staging.begin_commit() if may_commit and not self._admission.is_closed else None
        if batch is not None:
            self._journal.add(Commit(batch))
        return self._journal.take()

    def next_deadline_ms(self) -> int | None:
        """On the monotonic clock; None if nothing is due."""
        restage_ms = self._commits.next_deadline_ms()
        if not self._admission.is_started:
            return restage_ms
        due_ms = self._roster.next_deadline_ms()
        return due_ms if restage_ms is None or due_ms is None else min(due_ms, restage_ms)

    def check_invariants(self) -> None:
        self._roster.check_invariants()
        self._commits.check_invariants()
        assert not self._outbox.messages, "a message waits for the next input"

    # -- private

    def _take_ticket(self) -> Ticket:
        self._next_ticket += 1
        return Ticket(self._next_ticket - 1)

    def _answer_writes(self, ticket: Ticket, outcomes: list[Outcome], now: Now) -> Ticket:
        self._staging.answer(ticket, Outcomes(tuple(outcomes)))
        if self._staging.has_answers or self._outbox.messages or self._roster.has_work():
            self._react(now)
        return ticket

    def _react_to_news(self, now: Now, *concerned: Machine) -> None:
        """``_react`` for the most frequent inputs: those of a write that is committed or spread.

        Usually they concern the spreading and the ``concerned`` machines alone.
        """
        if self._staging.has_answers or self._roster.has_work():
            self._react(now)
            return
        self._roster.note_input(self._spreading, *concerned)
        if self._outbox.messages:
            self._sending.send_all(now)

    def _react(self, now: Now) -> None:
        """Let the machines react, then answer whoever waits for nothing more, and send what is to be sent."""
        self._roster.react(now)
        if self._staging.has_answers:
            self._commits.answer(self._staging.take_answers(), now.monotonic_ms)
            self._exchanges.schedule.handle_progress(now.monotonic_ms)
        self._sending.send_all(now)

    def _counters(self) -> dict[str, int]:
        """Totals since the start by name, from the machines that count."""
        machines, schedule, membership = self._machines, self._exchanges.schedule, self._peers.membership
        return {
            **self._journal.counters,
            **machines.traffic.counters(),
            **self._spreading.counters(),
            "exchanges_completed": schedule.completed_count,
            "exchanges_broken": schedule.broken_count,
            "exchanges_put_off": schedule.put_off_count,
            "entries_refused": machines.merging.refused_count,
            "probes_sent": membership.probing.sent_count,
            "probes_failed": membership.probing.failed_count,
            "suspicions_refuted": membership.table.refuted_count,
            "members_refused": membership.table.strangers_refused,
            "recounts": machines.recount.completed_count,
            "recount_differences": machines.recount.difference_count,
            "stamps_ahead": self._staging.stamps.ahead_count,
            "stamps_given_up": self._staging.stamps.given_up_count,
        }
