"""Decides when a node stops waiting in the ``DISCOVERING``, ``RESTORED`` and ``RECOVERING`` phases.

In each of them, the node cannot tell whether peers that it has not reached hold data that it lacks. A
standalone node has a wait of its own, in any phase.
"""

from collections.abc import Callable, Sequence

from kvgossip.model.ids import Address, ReplicaId
from kvgossip.replica.bootstrap.bootstrap_peers import (
    DISCOVERY_MS,
    SOURCE_TIMEOUT_MS,
    BootstrapPeers,
    reports_complete,
)
from kvgossip.replica.interface.effects import EffectQueue
from kvgossip.replica.membership.cluster_check import ClusterCheck, standalone_remedy
from kvgossip.replica.membership.local_cluster import LocalCluster
from kvgossip.replica.membership.seed_discovery import SeedDiscovery
from kvgossip.replica.membership.swim.member_rows import TrackedMember
from kvgossip.replica.membership.swim.member_table import MemberTable
from kvgossip.replica.repair.scheduler import ExchangeScheduler
from kvgossip.wire.messages import DiscoveryState, Standalone

CONNECT_MS_MAX = 20_000
"""How long an empty node waits while it is connecting to a seed. Covers the DNS and connect timeouts."""
UNMET_MS_MAX = 5_000
NO_SEED_REMEDY = (
    "start a seed, correct --seeds or --secret-file or, if no other node has data, run"
    " `kvgossip declare-complete`"
)

_LAST_RESORT = "if all other nodes of its cluster are permanently lost, run `kvgossip declare-complete`"
_SILENT_REMEDY = f"check --seeds and the network or, {_LAST_RESORT}"
_REJECTED_REMEDY = f"a running node rejects it, so compare --secret-file and --cluster or, {_LAST_RESORT}"
_NO_SOURCE_REMEDY = f"check its peers with `kvgossip members` or, {_LAST_RESORT}"


class SeedWait:
    """The ``DISCOVERING`` phase: how long an empty node waits for its seeds.

    An empty node cannot tell a new cluster from one whose seeds are unreachable. If it served too early, it
    would report existing keys as missing. So it allows ``DISCOVERY_MS`` for the seeds' Hellos, and then keeps
    waiting **without a limit** while a seed is silent, or a peer says that one of its own seeds is. A peer
    that already serves has settled the question, and ends that wait. So does an operator, with
    ``declare-complete``.

    Three more waits have a limit. If several apply, the longest counts.

    * A member has sent no Hello, and may be the one with a silent seed. The node waits for up to
      ``UNMET_MS_MAX``, because not all members need be able to reach each other.
    * A connection to a seed is still in progress. The node waits for up to ``CONNECT_MS_MAX``, unless it has
      rows of its own to serve.
    * ``--wait-for-seeds`` is set, and a seed has not responded or all seeds point to this node. Either can be
      due to a stale DNS record.

    A node that has ever stored a write has served before, so it waits only for a connection in progress.

    At each ``next_check_ms``, the caller does the first of these that applies:

    1. If ``must_wait`` is False, start to serve.
    2. If ``has_timed_out``, call ``log_timeout`` and start to serve.
    3. Call ``retry_if_due``, and keep waiting.
    """

    def __init__(
        self,
        table: MemberTable,
        discovery: SeedDiscovery,
        peers: BootstrapPeers,
        effects: EffectQueue,
        *,
        send_hello: Callable[[Address], None],
        awaits_silent_seeds: bool,
        wait_for_seeds_ms: int,
    ) -> None:
        self._members = table
        self._discovery = discovery
        self._peers = peers
        self._effects = effects
        self._send_hello = send_hello
        self._awaits_silent_seeds = awaits_silent_seeds and not discovery.has_ever_had_data
        self._wait_for_seeds_ms = 0 if discovery.has_ever_had_data else wait_for_seeds_ms
        """The duration given by ``--wait-for-seeds``, or 0 if it is unset or does not apply."""
        self._next_retry_ms: int | None = None
        """None during the first ``DISCOVERY_MS``, in which a delay is normal."""
        self._is_remedy_pending = True
        self.connecting_seeds: Sequence[Address] = ()
        """The seeds that may still respond: their DNS lookup is running, or a connection may yet succeed."""

    @property
    def is_requested_by_operator(self) -> bool:
        return self._wait_for_seeds_ms != 0

    @property
    def remedy(self) -> str | None:
        """What this node waits for and how to end that, or None while a delay is still normal."""
        if self._next_retry_ms is None:
            return None
        return f"{self._describe_cause()}: {NO_SEED_REMEDY}"

    def must_wait(self) -> bool:
        """Return True if this node cannot tell yet that its seeds hold no data."""
        if self._is_connecting() or self._waits_without_limit() or self._unmet_peers():
            return True
        if not self.is_requested_by_operator:
            return False
        if self._has_remote_seeds():
            return bool(self._unresponsive_seeds())
        # The seeds lead only to this node, which may be a stale DNS result too.
        return not self._has_serving_peer_without_data()

    def has_timed_out(self, *, started_ms: int, now_ms: int) -> bool:
        return now_ms >= started_ms + self._timeout_ms() and not self._waits_without_limit()

    def next_check_ms(self, *, started_ms: int) -> int:
        if self._next_retry_ms is None:
            return started_ms + DISCOVERY_MS
        if self._waits_without_limit():
            return self._next_retry_ms
        return min(self._next_retry_ms, started_ms + self._timeout_ms())

    def retry_if_due(self, now_ms: int) -> None:
        """Request a Hello from the awaited nodes every ``DISCOVERY_MS``. The first call logs the wait."""
        if self._next_retry_ms is None:
            self._log_waiting()
        elif now_ms < self._next_retry_ms:
            return
        else:  # not at once, or each node of a new cluster would connect to all the others
            for address in self._unmet_peers():
                self._send_hello(address)
        self._next_retry_ms = now_ms + DISCOVERY_MS
        lapsed = self._discovery.seeds.lapsed()  # peers may need their aliases, which a new dial confirms
        for address in (*self._unresponsive_seeds(), *lapsed, *self._peers_with_silent_seeds()):
            self._send_hello(address)

    def _waits_without_limit(self) -> bool:
        if not self._awaits_silent_seeds or self._has_serving_peer_without_data():
            return False
        return bool(self._unresponsive_seeds() or self._peers_with_silent_seeds())

    def _unmet_peers(self) -> list[Address]:
        """Return the members without a Hello, and the peers whose member table has yet to arrive."""
        if not self._awaits_silent_seeds or self._has_serving_peer_without_data():
            return []
        unmet = [peer.member.peer for peer in self._members.live() if not self._peers.has_hello_from(peer)]
        members = self._peers.member_addresses()
        return unmet + [address for address in self._peers.current_hellos() if address not in members]

    def _peers_with_silent_seeds(self) -> list[Address]:
        """Return the peers whose response proves nothing, because they still miss a seed themselves."""
        hellos = self._peers.current_hellos()
        return [address for address, hello in hellos.items() if hello.discovery is DiscoveryState.LOOKING]

    def _timeout_ms(self) -> int:
        """Return the length of the extended wait from ``started_ms``, or 0 if no extension applies."""
        if self._is_connecting():
            return max(self._wait_for_seeds_ms, CONNECT_MS_MAX)
        return max(self._wait_for_seeds_ms, UNMET_MS_MAX if self._unmet_peers() else 0)

    def _has_remote_seeds(self) -> bool:
        return bool(self._discovery.seeds.silent())

    def _has_serving_peer_without_data(self) -> bool:
        """Return True if a peer has finished its own wait and is empty, so that there is nothing to copy."""
        serving_peers = (peer for peer in self._members.live() if reports_complete(peer))
        return any(self._peers.is_known_empty(peer) for peer in serving_peers)

    def _is_connecting(self) -> bool:
        """Return True if this node has no rows of its own, and a seed is still being connected to."""
        return not self._peers.had_rows_before_peers and bool(self._unresponsive_connecting())

    def _unresponsive_seeds(self) -> list[Address]:
        return self._discovery.seeds.silent(self._peers.hellos)

    def _unresponsive_connecting(self) -> list[Address]:
        return self._discovery.seeds.silent_among(self.connecting_seeds, self._peers.hellos)

    # -- log messages

    def log_timeout(self) -> None:
        cause, timeout = self._describe_cause(), self._describe_timeout()
        advice = NO_SEED_REMEDY if self._has_remote_seeds() else "check --seeds"
        reason = f"{cause} within {timeout}: this node is now serving, but may lack data; {advice}"
        self._effects.log("seeds-silent", reason=reason)
        self._is_remedy_pending = False

    def log_remedy_if_due(self, alone_ms: int) -> None:
        """Warn once if this node has served alone for longer than the nodes of a cluster take to start."""
        if self._is_remedy_pending and alone_ms >= SOURCE_TIMEOUT_MS:
            self._is_remedy_pending = False
            if self._has_remote_seeds():
                reason = f"this node has joined none of its seeds, and may lack their data; {NO_SEED_REMEDY}"
                self._effects.log("seeds-silent", reason=reason)

    def _log_waiting(self) -> None:
        limit = "until then" if self._waits_without_limit() else f"for up to {self._describe_timeout()}"
        reason = f"{self._describe_cause()}: this node is empty, and stays unready {limit}; {NO_SEED_REMEDY}"
        reason += "; a load balancer that is a seed must check /livez, not /readyz"
        self._effects.log("waiting-for-seeds", reason=reason)

    def _describe_cause(self) -> str:
        unresponsive = self._unresponsive_seeds() or self._unresponsive_connecting()
        if unresponsive:
            return f"no response from {', '.join(self._discovery.seeds.describe(unresponsive)[:3])}"
        if waiting := self._peers_with_silent_seeds():
            return f"no response from a seed of {', '.join(waiting[:3])}"
        if unmet := self._unmet_peers():
            return f"no response from {', '.join(unmet[:3])}"
        return "all seeds point to this node, and no other has appeared"

    def _describe_timeout(self) -> str:
        timeout_ms = self._timeout_ms()
        setting = (
            "--wait-for-seeds" if timeout_ms == self._wait_for_seeds_ms else "--wait-for-seeds raises it"
        )
        return f"{timeout_ms / 1_000:g} s ({setting})"


class RestoreWait:
    """The ``RESTORED`` phase: how long a node that starts from a backup waits for a survivor.

    A backup holds values that may have been deleted since, so the node first syncs with a complete peer. It
    gives up by itself only if it has no member and no address to try. Otherwise it waits without a limit:

    * Its members and seeds are silent. A firewall would look the same.
    * A node rejects it. That may be a survivor with another secret, or a stranger at a reused address.
    * It has live members, but none is complete. They may have been restored too, while a survivor is cut off.

    Only an operator can tell these cases apart, so the node names the remedy, and accepts
    ``declare-complete``.
    """

    def __init__(
        self, peers: BootstrapPeers, cluster: LocalCluster, effects: EffectQueue, now_ms: int
    ) -> None:
        self._peers = peers
        self._cluster = cluster
        self._effects = effects
        self._rejected_ms: int | None = None
        self._source_seen_ms = now_ms
        self._remedy_since_ms = now_ms
        self._logged_remedy: str | None = None
        self.remedy: str | None = None
        """What an operator can do about the wait, or None while a sync is still to be expected."""

    @property
    def may_be_overridden(self) -> bool:
        """True if no sync has been in prospect for ``DISCOVERY_MS``, the time that a seed has to respond."""
        return self._logged_remedy is not None

    def is_sole_survivor(self, now_ms: int) -> bool:
        """Return True if no node can have newer data than the backup."""
        if self._is_rejected(now_ms):
            return False  # a peer that rejects connections is still running
        if self._cluster.is_adoption_planned:
            return False  # a peer has responded, and is admitted once the store is rehashed
        return not (self._peers.counted_members() or self._peers.has_seeds())

    def next_step_ms(self) -> int | None:
        return None if self.remedy is None or self.may_be_overridden else self._remedy_since_ms + DISCOVERY_MS

    def handle_rejected(self, now_ms: int) -> None:
        self._rejected_ms = now_ms

    def update_remedy(self, now_ms: int) -> None:
        """Update the remedy, and log it once the wait has lasted for ``DISCOVERY_MS``."""
        if self.remedy is None:
            self._remedy_since_ms = now_ms
        if self._peers.has_source or self._cluster.is_adoption_planned or self._cluster.is_changing:
            self._source_seen_ms = now_ms
            self.remedy = None
        else:
            self.remedy = self._choose_remedy(now_ms)
        if self.remedy is None:
            self._logged_remedy = None
        elif self.remedy != self._logged_remedy and now_ms >= self._remedy_since_ms + DISCOVERY_MS:
            self._logged_remedy = self.remedy
            self._effects.log(
                "copy-incomplete",
                reason="this node was restored from a backup, which may hold deleted data, and does not serve"
                f" until it has synced with a complete node; {self.remedy}",
            )

    def _choose_remedy(self, now_ms: int) -> str | None:
        present = [peer for peer in self._peers.other_members() if peer.claim.is_present]
        if any(map(reports_complete, present)) and now_ms < self._source_seen_ms + SOURCE_TIMEOUT_MS:
            return None
        if self._is_rejected(now_ms):
            return _REJECTED_REMEDY
        return _NO_SOURCE_REMEDY if present else _SILENT_REMEDY

    def _is_rejected(self, now_ms: int) -> bool:
        return self._rejected_ms is not None and now_ms < self._rejected_ms + SOURCE_TIMEOUT_MS


class RowRecovery:
    """The ``RECOVERING`` phase: when a node that has lost rows is complete again.

    After ``kvgossip repair`` or the loss of a journal, the rows that remain are valid, but a key that is
    missing may exist. One sync with a complete peer ends that. If no peer is complete, as after a power loss
    that damaged every disk, the node finishes once it has synced with all members, which hold all the data
    that is left. A node without members therefore finishes at once, unless a silent seed may lead to a lost
    one.
    """

    def __init__(
        self,
        peers: BootstrapPeers,
        discovery: SeedDiscovery,
        scheduler: ExchangeScheduler,
        *,
        awaits_silent_seeds: bool,
    ) -> None:
        self._peers = peers
        self._discovery = discovery
        self._scheduler = scheduler
        self._awaits_silent_seeds = awaits_silent_seeds
        self._synced: set[ReplicaId] = set()

    def record_partial_sync(self, peer: Address, now_ms: int) -> None:
        """Record a sync with a peer that is not known to be complete, and request the next one."""
        replica = self._peers.replica_at(peer)
        if replica is None or replica in self._synced or not self._peers.has_fresh_record(peer):
            return
        self._synced.add(replica)
        if (unsynced := next((peer for peer in self._unsynced() if peer.is_live), None)) is not None:
            self._scheduler.request_at(unsynced.member.peer, now_ms)

    def has_asked_everyone(self) -> bool:
        """Return True if no other node can have a row that this one has lost."""
        if self._unsynced() or self._peers.has_non_member_with_data():
            return False
        if self._peers.other_members() or not self._awaits_silent_seeds:
            return True
        return not self._discovery.seeds.silent()

    def _unsynced(self) -> list[TrackedMember]:
        return [peer for peer in self._peers.counted_members() if peer.member.replica not in self._synced]


class StandaloneWait:
    """Keeps a standalone node unready while it is closed (``membership/merge_rule.py``).

    Its seeds get ``DISCOVERY_MS`` to respond. A silent seed delays it no longer, because a single node must
    keep serving while the others that it expects are being set up.
    """

    def __init__(self, cluster_check: ClusterCheck, send_hello: Callable[[Address], None]) -> None:
        self._cluster_check = cluster_check
        self._send_hello = send_hello
        self.check_ends_ms: int | None = None

    @property
    def reason(self) -> str | None:
        """Why this node is unready, phrased to follow "the node", or None if it is not."""
        if (seed := self._cluster_check.seed_with_other_data) is not None:
            return f"has data that it stored alone, and its seed {seed} has other data"
        if self._cluster_check.standalone is Standalone.CLOSED:
            return "has data that it stored alone, and is checking whether its seeds have other data"
        return None

    @property
    def remedy(self) -> str | None:
        if (seed := self._cluster_check.seed_with_other_data) is None:
            return None
        return standalone_remedy(seed)

    def start(self, now_ms: int) -> None:
        check = self._cluster_check
        if check.seed_discovery.is_standalone and check.may_find_peers:
            check.is_checking_seeds, self.check_ends_ms = True, now_ms + DISCOVERY_MS

    def advance(self, now_ms: int) -> None:
        if self.check_ends_ms is not None and now_ms >= self.check_ends_ms:
            self._cluster_check.is_checking_seeds, self.check_ends_ms = False, None
            for address in self._cluster_check.foreign_nodes.addresses:  # the empty ones may join now
                self._send_hello(address)
