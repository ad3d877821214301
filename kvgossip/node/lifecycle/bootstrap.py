"""Catching up: a node that may lack what its cluster holds says so, and does not serve before it has that.

What it lacks looks deleted. A client that reads there finds nothing, writes a default, and so replaces the
real value on all nodes. Two kinds of node catch up.

**An empty one**, new or with a new disk. Its first Hello shows whether another node holds data. If so, it
copies that, and serves after an exchange with a node that has a complete copy itself. Else it serves:

    looking ── nobody answers for LOOK_MS, or all are empty ──> alone ── it has company, and no news ──> whole
       └──────────────── another node holds data ──────────────> copying ── an exchange is complete ──────┘

A node without seeds is alone at once. Its members may be the ones that look for it, so it can still begin to
copy. Of two nodes that wrote before they met, the one copies that gives way (``node/membership/cluster_check.py``).
Empty nodes that were cut off from their seeds become whole among themselves. When they join a cluster with
data, each of them copies after all, even if it has taken writes. A node of an established cluster stays ready
meanwhile, but is incomplete like the others. Only a peer that has the new identity counts as a source.

An empty node goes on looking while it is connecting to a seed, for up to ``CONNECT_MS_MAX``.

That can be too short where seeds are names whose addresses are cached: after a restart of all nodes they
lead nowhere for half a minute. With ``wait_for_seeds_ms``, a node that has never held a write goes on looking
for that long, unless every seed has answered. If its seeds lead only to itself, the list may be stale as
well: then it waits for another node that serves, and so has heard from all seeds of its own.

If all complete copies are out of reach for ``GIVEN_UP_MS``, a copying node serves what it has. It still is
not whole, and waits again when one returns. If no complete copy exists because all nodes are copying, a node
is whole once it has synced with each of them.

**One that starts from a backup.** It shows an earlier moment. If a client read a value there that was deleted
since, and wrote it back, the delete would be undone for good. If all nodes were lost, nobody is left to catch
up with. That shows when every other member that the backup names has been given up, and no seed has answered
for ``GIVEN_UP_MS``. One that refuses this node is not gone. A backup that names no members says nothing: the
node then waits for its seeds, if it has any.

Both kinds keep a record in the directory until the end, so a restart before that waits again. And they tell
the other members, as troubles, that they are ``starting`` or ``data-incomplete``. So nobody takes their data
for a complete copy.
"""

from collections.abc import Callable, Sequence
from dataclasses import replace
from enum import StrEnum

from kvgossip.model.ids import Address, ReplicaId
from kvgossip.model.member import DATA_INCOMPLETE, STARTING, Member
from kvgossip.node.interface.effect_queue import EffectQueue
from kvgossip.node.membership.bootstrap_source import META_BOOTSTRAP_SOURCE, BootstrapSource
from kvgossip.node.membership.cluster_check import ClusterCheck
from kvgossip.node.write_path.group_commit import GroupCommit
from kvgossip.protocol.anti_entropy.scheduler import AntiEntropy
from kvgossip.protocol.swim.member_table import MemberTable, TrackedMember
from kvgossip.store.interface import Store
from kvgossip.wire.messages import Hello

META_RESTORED = "restored"
META_FIRST_COPY = "first-copy"
"""In the directory of a node that has seeds, until it is whole. ``_BEGUN`` once others were seen to hold
data."""
_LOOKING, _BEGUN = b"\x00", b"\x01"
LOOK_MS = 1_000
"""How long an empty node waits for its seeds if no connection to one is in progress."""
CONNECT_MS_MAX = 20_000
"""How long it waits if one is. This covers the time-outs of a name lookup and of opening a link."""
GIVEN_UP_MS = 30_000
_TROUBLES = frozenset({STARTING, DATA_INCOMPLETE})


class Stage(StrEnum):
    """How far a node is. Each says what is to be told of it, after the word "node"."""

    LOOKING = "is empty and is checking whether its seeds hold data"
    ALONE = "has not yet reached any of its seeds, which may hold data that it lacks"
    COPYING = "is still bootstrapping and has no complete copy of the data yet"
    RESTORED = "was restored from a backup and has not yet synced with another node"
    WHOLE = ""


_INCOMPLETE = (Stage.COPYING, Stage.RESTORED)


class Bootstrap:
    """Whether a node holds what its cluster does."""

    def __init__(
        self,
        store: Store,
        staging: GroupCommit,
        journal: EffectQueue,
        *,
        table: MemberTable,
        kinship: ClusterCheck,
        schedule: AntiEntropy,
        greet: Callable[[Address], None],
        wait_for_seeds_ms: int,
        now_ms: int,
    ) -> None:
        self._store = store
        self._staging = staging
        self._journal = journal
        self._table = table
        self._kinship = kinship
        self._schedule = schedule
        self._greet = greet
        self._wait_for_seeds_ms = 0 if kinship.search.was_written else wait_for_seeds_ms
        self._asked_ms: int | None = None
        """When the silent seeds were last greeted; None during the first ``LOOK_MS``."""
        self._now_ms = now_ms
        """When this node was looked at last."""
        self._since_ms = now_ms
        """Of the present stage; while alone, when it first had company."""
        self._had_company = False
        self._is_founder = self._store.tree.root.row_count > 0
        """True if clients wrote here while this node was alone."""
        self._source_ms = now_ms
        """When a complete copy was last in reach."""
        self._has_source = False
        """True while one is."""
        self._has_doubt = False
        """True while another live node is not whole: it may have heard of more."""
        self._refused_ms = -GIVEN_UP_MS
        """When another node has refused this one last."""
        self._is_given_up = False
        self._handled_join: BootstrapSource | None = None
        """The last value of ``ClusterCheck.joined_through`` that this node has reacted to."""
        self._pending_seeds: Sequence[Address] = ()
        """The seeds to which no connection attempt has failed yet."""
        self._hellos: dict[Address, Hello] = {}
        """The latest Hello of each peer."""
        self._greeted_ms = now_ms
        """When peers were last asked which cluster they belong to."""
        self._has_asked_all = False
        """True if no complete copy is in reach, and the others were asked whether this one is as good."""
        self._met: dict[Address, ReplicaId] = {}
        """Who has said Hello. A new node may be where a member was that has lost its disk."""
        self._holders: set[Address] = set()
        """Those of them that hold data, and those that have completed a copy since."""
        self._as_empty: set[Address] = set()
        """Those holders that this node was equal to while it held nothing."""
        self._whole_ms: dict[Address, int | None] = {}
        """Of peers that were not whole: since when they are, or None."""
        self._copying: set[Address] = set()
        """Those of them that copy, or copied when they were looked at last."""
        self._compared: set[ReplicaId | None] = set()
        """The peers that this node has synced with since it became clear that no complete copy exists."""
        self.stage = self._read_stage()
        self._is_resumed = self.stage is Stage.COPYING
        """True if the copy began before a restart."""
        kept = store.get_meta(META_BOOTSTRAP_SOURCE) if self._is_resumed else None
        self._guide = None if kept is None else BootstrapSource.decode(kept)
        """The peer that told this node of the data that it copies. Releases up to 0.4.0 did not store it."""
        is_behind = self.stage in (Stage.COPYING, Stage.RESTORED)
        known = (peer.member.peer for peer in table.peers.values())
        self._companions = frozenset(known if is_behind else ())
        """Whom this node knew when it started, or joined a cluster that holds data. They may copy, too: their
        records tell that within ``LOOK_MS``."""
        if self.stage is Stage.RESTORED:
            journal.log(
                "catching-up", reason="the data is from a backup, so another node may have newer data"
            )
        elif self.stage is Stage.COPYING:
            journal.log("catching-up", reason="bootstrapping is not complete yet")

    def _read_stage(self) -> Stage:
        if self._store.get_meta(META_RESTORED) is not None:
            return Stage.RESTORED
        kept = self._store.get_meta(META_FIRST_COPY)
        if kept is None and (self._store.tree.root.row_count or self._table.peers):
            return Stage.WHOLE
        return Stage.COPYING if kept == _BEGUN else Stage.ALONE

    # -- queries

    @property
    def is_needed(self) -> bool:
        """True if this node must not serve yet."""
        if self._guide is not None and self._guide.keeps_serving:
            return False
        return self.stage in (Stage.LOOKING, Stage.RESTORED) or (
            self.stage is Stage.COPYING and not self._is_given_up
        )

    @property
    def is_incomplete(self) -> bool:
        """True if this node knows that its cluster has data that it has not copied."""
        return self.stage in _INCOMPLETE

    @property
    def why_incomplete(self) -> str | None:
        """Why this node may lack what others hold, to be said after "the node"; None if it is whole."""
        if self.stage is Stage.WHOLE:
            return None
        if self.stage is Stage.ALONE and (
            self._had_company or not self._is_elsewhere(self._kinship.search.seeds)
        ):
            return None
        return str(self.stage)

    @property
    def troubles(self) -> tuple[str, ...]:
        """What the other members are to know."""
        match self.stage:
            case Stage.LOOKING:
                return (STARTING,)
            case Stage.COPYING | Stage.RESTORED:
                return (DATA_INCOMPLETE,)
        return ()

    def is_of_use(self, other: Member) -> bool:
        """True if this node should compare its data with that of ``other``.

        One that copies has little to give. It is of use to a whole node, which has more for it.
        """
        is_whole = self.stage in (Stage.ALONE, Stage.WHOLE)
        return not ({*other.troubles} - _TROUBLES if is_whole else other.troubles)

    def next_deadline_ms(self) -> int | None:
        match self.stage:
            case Stage.LOOKING if self._asked_ms is not None:
                return min(self._asked_ms + LOOK_MS, self._since_ms + self._wait_limit_ms())
            case Stage.LOOKING:
                return self._since_ms + LOOK_MS
            case Stage.ALONE if self._had_company and not self._has_doubt:
                return self._since_ms + LOOK_MS
            case Stage.COPYING | Stage.RESTORED if self._companions:
                return self._since_ms + LOOK_MS
            case Stage.COPYING if not (self._has_source or self._is_given_up):
                return self._source_ms + (GIVEN_UP_MS if self._has_asked_all else LOOK_MS)
        return None

    # -- inputs

    def begin(self, now_ms: int) -> None:
        """The seeds are known: an empty node begins to look for data."""
        if self.stage is Stage.ALONE and (self._has_seeds() or self._wait_for_seeds_ms):
            self.stage = Stage.LOOKING
            self.write_record()
        self.announce()
        self.look(now_ms)

    def handle_hello(self, sender: Address, hello: Hello, now_ms: int) -> None:
        """A node of this cluster has said who it is."""
        if self.stage is Stage.WHOLE:
            return
        is_first = sender not in self._met
        if not self._met:
            self._is_founder = self._store.tree.root.row_count > 0
        is_news = self._met.get(sender) != hello.me.replica
        was_source = self._is_confirmed(sender)
        self._met[sender], self._hellos[sender] = hello.me.replica, hello
        is_news |= was_source != self._is_confirmed(sender)
        if hello.has_data and sender not in self._holders:
            self._holders.add(sender)
            is_news = True
        if is_news:
            self.handle_members(now_ms)
        if is_first and hello.has_data and self._lacks_first_writes():
            self._guide = BootstrapSource(sender, hello.me.replica, is_upstream=False)
            self._begin_to_copy(sender, now_ms)

    def handle_pending_seeds(self, seeds: Sequence[Address]) -> None:
        """Note the seeds to which a connection is open or still being attempted."""
        self._pending_seeds = seeds

    def handle_members(self, now_ms: int) -> None:
        """Something has changed among the members."""
        if self.stage is Stage.WHOLE:
            return
        self._has_source = self._has_doubt = False
        for peer in self._table.live():
            address = peer.member.peer
            if not _is_whole(peer):
                self._has_doubt, self._whole_ms[address] = True, None
                if DATA_INCOMPLETE in peer.member.troubles and address not in self._copying:
                    self._copying.add(address)
                    for source in sorted(self._as_empty):  # only this peer may have kept it from counting
                        self._schedule.want(source, now_ms)
                continue
            if self._met.get(address) != peer.member.replica:
                continue  # it has not said Hello, or another one is at its address now
            if not self._is_confirmed(address):
                self._whole_ms[address] = None
                continue
            if address in self._copying:
                self._copying.remove(address)
                self._holders.add(address)
            self._has_source |= address in self._holders
            if self._whole_ms.get(address, now_ms) is None:
                self._whole_ms[address] = now_ms
                self._schedule.want(address, now_ms)

    def handle_refused(self, now_ms: int) -> None:
        """A node refuses this one, because of its secret for instance. It is no member that is gone."""
        self._refused_ms = now_ms

    def declare_complete(self, now_ms: int) -> None:
        """Accept the local copy as complete on the word of an operator."""
        self._now_ms = now_ms
        if self.stage is not Stage.WHOLE:
            self._end("an operator has declared this node's copy complete")

    def handle_equal(self, peer: Address, at_ms: int) -> None:
        """This node has all that ``peer`` had at ``at_ms``."""
        if self.stage is Stage.WHOLE:
            return
        if self.is_incomplete and (self._kinship.is_changing or not self._shares_identity(peer)):
            self._whole_ms[peer] = None  # sync again once both are in one cluster
            return
        replica = self._met.get(peer)
        if not any(other.member.replica == replica and _is_whole(other) for other in self._table.live()):
            self._whole_ms[peer] = None  # its member record may still be on its way, and tells
        whole_ms = self._whole_ms.get(peer, at_ms)
        is_known = peer not in self._companions
        is_complete = is_known and whole_ms is not None and at_ms >= whole_ms
        match self.stage:
            case Stage.LOOKING if is_complete and not self._lacks_answers():
                self._enter(Stage.ALONE, self._now_ms)
            case Stage.COPYING if is_complete and self._is_source(peer):
                self._end("an anti-entropy round with another node has completed")
            case Stage.COPYING if self._is_best_copy(at_ms):
                self._compared.add(replica)
                self._end_after_comparing_with_all()
            case Stage.COPYING:
                self._compared.clear()
            case Stage.RESTORED if is_complete or (is_known and not self._has_source):
                self._end("an anti-entropy round with another node has completed")

    def look(self, now_ms: int) -> None:
        """See what the time has brought. To be called after every input."""
        self._now_ms = now_ms
        joined = self._kinship.joined_through
        if joined is not None and joined is not self._handled_join:
            self._handle_join(joined, now_ms)
        if self.is_incomplete and now_ms >= self._greeted_ms + LOOK_MS:
            self._confirm_peers(now_ms)
        if self.stage is Stage.LOOKING and now_ms >= self._since_ms + LOOK_MS:
            if self._met and self._store.tree.root.row_count and not self._is_founder:  # by a rumor
                self._holders.update(peer.member.peer for peer in self._table.live())
                self._begin_to_copy("another node", now_ms)
                self._schedule.want_each(now_ms)
            elif self._lacks_answers():
                self._wait_for_seeds(now_ms)
            else:
                self._enter(Stage.ALONE, now_ms)
        if self._companions and now_ms >= self._since_ms + LOOK_MS:
            self._companions = frozenset()
            self._schedule.want_each(now_ms)
        match self.stage:
            case Stage.ALONE if not self._had_company:
                self._had_company, self._since_ms = self._table.has_live, now_ms
            case Stage.ALONE if now_ms >= self._since_ms + LOOK_MS and not self._has_doubt:
                self._end("")
            case Stage.COPYING:
                self._look_for_source(now_ms)
            case Stage.RESTORED if self._is_last(now_ms):
                self._end("there is no other node to catch up with")

    # -- outputs

    def announce(self) -> None:
        """Tell the other members at once whether this node is whole."""
        me = self._table.me
        troubles = tuple(sorted({*me.troubles} - _TROUBLES | {*self.troubles}))
        if troubles != me.troubles:
            self._table.set_me(replace(me, troubles=troubles))

    def write_record(self) -> None:
        """Write with the next batch what a restart must know."""
        match self.stage:
            case Stage.LOOKING:
                self._staging.stage_meta(META_FIRST_COPY, _LOOKING)
            case Stage.COPYING:
                self._staging.stage_meta(META_FIRST_COPY, _BEGUN)
                self._staging.stage_meta(META_BOOTSTRAP_SOURCE, self._guide.encode() if self._guide else None)
            case Stage.WHOLE:
                for name in (META_FIRST_COPY, META_RESTORED, META_BOOTSTRAP_SOURCE):
                    if self._staging.is_staged(name) or self._store.get_meta(name) is not None:
                        self._staging.stage_meta(name, None)

    def check_invariants(self) -> None:
        is_told = {*self._table.me.troubles} & _TROUBLES == {*self.troubles}
        assert is_told, "others do not know whether this node is whole"
        serves_a_part = self.stage is Stage.COPYING and self._is_given_up and self._has_source
        assert not serves_a_part, "a node serves a part of the data, and a complete copy is in reach"

    # -- details

    def _lacks_first_writes(self) -> bool:
        """True if this node must copy when it hears that its own cluster holds data.

        One that has served since the cluster was empty need not, once it holds rows. The news may come from a
        node that has just joined, and be about these very rows.
        """
        if self.stage is Stage.ALONE:
            return not (self._is_founder or self._store.tree.root.row_count)
        return self.stage is Stage.LOOKING and not self._is_founder

    def _handle_join(self, joined: BootstrapSource, now_ms: int) -> None:
        """Start to copy the data of the cluster that this node has just joined."""
        self._handled_join, self._greeted_ms = joined, now_ms
        self._as_empty.clear()
        self._whole_ms = {peer.member.peer: None for peer in self._table.live()}  # earlier rounds are void
        if self.stage is not Stage.RESTORED:
            was_serving = not self.is_needed and (self.is_incomplete or self.why_incomplete is None)
            self._guide = replace(joined, keeps_serving=joined.keeps_serving and was_serving)
            self._begin_to_copy("the cluster that this node has joined", now_ms)
        self.handle_members(now_ms)

    def _shares_identity(self, address: Address) -> bool:
        hello = self._hellos.get(address)
        return hello is not None and hello.cluster == self._kinship.identity.id

    def _is_confirmed(self, address: Address) -> bool:
        """False if the peer's member record may call it complete only because that record is out of date.

        The peer may not have joined this cluster yet, or its Hello may have overtaken its new record.
        """
        if not self.is_incomplete:
            return True
        if not self._shares_identity(address):
            return False
        hello = self._hellos[address]
        member = self._table.find(hello.me.replica)
        incomplete_at = hello.me.generation, hello.incomplete_version
        return not hello.incomplete_version or (
            member is not None and (member.generation, member.version) > incomplete_at
        )

    def _confirm_peers(self, now_ms: int) -> None:
        """Ask again the peers that are not known to have joined this cluster, since a Hello can be lost."""
        self._greeted_ms = now_ms
        if self._kinship.is_changing:
            return
        for peer in self._table.live():
            if not self._shares_identity(peer.member.peer):
                self._greet(peer.member.peer)
        self.handle_members(now_ms)

    def _is_connecting(self) -> bool:
        """True if this node is empty, and a connection or handshake with a seed is in progress."""
        search = self._kinship.search
        answered = {self._table.me.peer, *self._met}
        return not self._is_founder and bool(search.other_than(self._pending_seeds, answered))

    def _wait_limit_ms(self) -> int:
        return max(self._wait_for_seeds_ms, CONNECT_MS_MAX if self._is_connecting() else 0)

    def _silent_seeds(self) -> list[Address]:
        return self._kinship.search.seeds_other_than({self._table.me.peer, *self._met})

    def _lacks_answers(self) -> bool:
        """True if this node has to wait for its seeds, and cannot tell yet that they hold no data."""
        if self._is_connecting():
            return True
        if not self._wait_for_seeds_ms:
            return False
        if self._kinship.search.seeds_other_than({self._table.me.peer}):
            return bool(self._silent_seeds())
        return not any(_is_whole(peer) and self._was_empty(peer) for peer in self._table.live())

    def _wait_for_seeds(self, now_ms: int) -> None:
        """Greet the silent seeds every ``LOOK_MS``, and serve alone when the time is up."""
        limit_ms = self._wait_limit_ms()
        is_over = now_ms >= self._since_ms + limit_ms
        if not is_over and self._asked_ms is not None and now_ms < self._asked_ms + LOOK_MS:
            return
        silent = self._silent_seeds()
        named = silent or self._kinship.search.other_than(
            self._pending_seeds, {self._table.me.peer, *self._met}
        )
        cause = f"no response from {', '.join(named[:3])}" if named else "the seeds lead only to this node"
        setting = "--wait-for-seeds" if limit_ms == self._wait_for_seeds_ms else "--wait-for-seeds raises it"
        limit = f"{limit_ms / 1_000:g} s ({setting})"
        if is_over:
            reason = f"{cause} within {limit}: this node is now serving, but may lack data; check --seeds"
            self._journal.log("seeds-silent", reason=reason)
            self._enter(Stage.ALONE, now_ms)
            return
        if self._asked_ms is None:
            reason = f"{cause}: this node is empty, and stays unready for up to {limit}"
            self._journal.log("waiting-for-seeds", reason=reason)
        self._asked_ms = now_ms
        for seed in silent:
            self._greet(seed)

    def _begin_to_copy(self, source: str, now_ms: int) -> None:
        self._enter(Stage.COPYING, now_ms)
        self._is_given_up = self._has_asked_all = False
        if self._kinship.has_joined_data:
            self._companions = frozenset(self._met)
        self.write_record()
        self.handle_members(now_ms)
        waits = "serve clients" if self.is_needed else "report keys as absent only"
        reason = f"{source} holds data: this node will {waits} once it has a complete copy"
        self._journal.log("catching-up", reason=reason)

    def _look_for_source(self, now_ms: int) -> None:
        """Serve without a complete copy if none is in reach for long, and wait again when one is."""
        if self._has_source:
            self._source_ms, self._is_given_up, self._has_asked_all = now_ms, False, False
        elif not (self._guide or self._met or self._others() or self._has_seeds()):
            self._end("there is no other node to catch up with")
        elif not self._has_asked_all and now_ms >= self._source_ms + LOOK_MS:
            self._has_asked_all = True
            self._schedule.want_each(now_ms)
        elif not self._is_given_up and now_ms >= self._source_ms + GIVEN_UP_MS:
            self._is_given_up = True
            self._journal.log(
                "copy-incomplete",
                reason="no node with a complete copy is reachable, so this node serves only the keys that it"
                " has; restore the connection or, if those nodes are gone for good, run"
                " `kvgossip declare-complete`",
            )

    def _is_source(self, peer: Address) -> bool:
        """True if ``peer``, to which this node is equal, has all that it was told of.

        If both hold nothing, the cluster has forgotten all that it had, or the first write has not come that
        far. So the others that hold data are asked, too, unless they copy: they would wait for this node.
        """
        if self._store.tree.root.row_count or peer not in self._holders:
            return peer in self._holders
        self._as_empty.add(peer)
        live = {other.member.peer for other in self._table.live()}
        return (self._holders & live) - self._copying <= self._as_empty

    def _is_best_copy(self, at_ms: int) -> bool:
        """True if no complete copy can exist: all nodes are there, and none that held data first is whole.

        One whose address another member has taken is gone with its directory. One that has only said Hello
        may have everything. So may the node that led this one to the cluster: it holds the data, or knows
        better who does.
        """
        if self._has_guide():
            return False
        if self._may_have_lost_guide():
            return False
        taken = {peer.member.peer for peer in self._table.live()}
        known = {peer.member.peer for peer in self._table.peers.values()}
        is_early = at_ms < self._since_ms + LOOK_MS or not self._holders <= known
        return not is_early and not any(
            _is_whole(peer) and (not self._was_empty(peer) if peer.is_live else peer.member.peer not in taken)
            for peer in self._others()
            if not peer.is_forgotten
        )

    def _end_after_comparing_with_all(self) -> None:
        """Each node that is also copying may hold a different part, or writes from before it joined."""
        pending = [
            peer.member.peer
            for peer in self._table.live()
            if peer.member.troubles == (DATA_INCOMPLETE,) and peer.member.replica not in self._compared
        ]
        if pending:
            self._schedule.want_at(pending[0], self._now_ms)
        else:
            self._end("an anti-entropy round with another node has completed")

    def _has_guide(self) -> bool:
        """True if this node joined a cluster with data through one that is not known to be gone for good."""
        if self._guide is None:
            return False
        address, replica = self._guide.address, self._guide.replica
        peer = self._table.peers.get(replica)
        if peer is not None and peer.is_live and not self._guide.is_upstream:
            return False  # each may be the other's guide, so syncing with it has to suffice
        return self._met.get(address, replica) == replica and not (peer is not None and peer.is_forgotten)

    def _may_have_lost_guide(self) -> bool:
        """True if this node restarted during its copy, and its guide may still be waiting or out of reach.

        A silent seed that never became a member may be the guide. So may a member that copies, too. That one
        counts only for ``GIVEN_UP_MS``, or nodes that all restarted would wait for each other for ever.
        """
        if not self._is_resumed:
            return False
        members = (peer.member.peer for peer in self._table.peers.values())
        unknown = self._kinship.search.seeds_other_than({self._table.me.peer, *self._met, *members})
        return bool(unknown) or not self._is_given_up

    def _was_empty(self, peer: TrackedMember) -> bool:
        """True if ``peer`` has said that it held nothing when this node looked for data."""
        address = peer.member.peer
        return self._met.get(address) == peer.member.replica and address not in self._holders

    def _is_last(self, now_ms: int) -> bool:
        """True if nobody can know better than a backup."""
        others = self._others()
        is_refused = now_ms < self._refused_ms + GIVEN_UP_MS
        if is_refused or any(peer.standing.is_present for peer in others):
            return False
        return not self._has_seeds() or (bool(others) and now_ms >= self._since_ms + GIVEN_UP_MS)

    def _others(self) -> list[TrackedMember]:
        """All members but one at this node's own address: it was here before."""
        here = self._table.me.peer
        return [peer for peer in self._table.peers.values() if peer.member.peer != here]

    def _has_seeds(self) -> bool:
        """True if seeds, or what an operator has asked for, may lead to another node."""
        return self._is_elsewhere(self._kinship.wanted)

    def _is_elsewhere(self, addresses: Sequence[Address]) -> bool:
        here = self._table.me.peer
        return any(address != here for address in addresses)

    def _enter(self, stage: Stage, now_ms: int) -> None:
        self._companions, self._compared = frozenset(), set()
        self.stage, self._since_ms, self._source_ms = stage, now_ms, now_ms
        self.announce()

    def _end(self, reason: str) -> None:
        """``reason`` is empty if nobody was told that it had begun."""
        self._enter(Stage.WHOLE, self._now_ms)
        self._guide, self._is_resumed = None, False
        for peers in (self._met, self._hellos, self._holders, self._copying):
            peers.clear()
        self.write_record()
        if reason:
            self._journal.log("caught-up", reason=reason)


def _is_whole(peer: TrackedMember) -> bool:
    return _TROUBLES.isdisjoint(peer.member.troubles)
