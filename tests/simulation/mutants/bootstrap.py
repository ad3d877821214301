"""Mutants of the bootstrap of new nodes. ``scenarios/bootstrap.py`` has their experiments."""

from tests.simulation.world.mutant import Mutant

BOOTSTRAP_MUTANTS = (
    # An empty node takes a silent seed for a new cluster.
    Mutant(
        "silent-seed-not-awaited",
        "replica/bootstrap/phase_waits.py",
        "awaits_silent_seeds and not discovery.has_ever_had_data",
        "False",
        "AbsenceIsKnown",
        "silent_seed",
    ),
    # An empty node trusts a seed that is itself waiting for a silent one.
    Mutant(
        "waiting-seed-trusted",
        "replica/bootstrap/phase_waits.py",
        "if hello.discovery is DiscoveryState.LOOKING]",
        "if False]",
        "AbsenceIsKnown",
        "silent_seed",
    ),
    # A node that has lost rows reports them as absent.
    Mutant(
        "lost-rows-reported-absent",
        "replica/bootstrap/phases.py",
        "(lost_rows and stored is None)",
        "False",
        "AbsenceIsKnown",
        "lost_rows",
    ),
    # An old member record is trusted although the peer's Hello reveals a copy.
    Mutant(
        "copy-in-hello-ignored",
        "replica/bootstrap/bootstrap_peers.py",
        "if hello.incomplete_version == 0:",
        "if True:",
        "WholeBeforeServing",
        "newcomer_is_no_source",
    ),
    # A sync counts before the peer's member record has had time to arrive.
    Mutant(
        "old-member-record-trusted",
        "replica/bootstrap/bootstrap_peers.py",
        "return address not in self.awaited_records",
        "return True",
        "WholeBeforeServing",
        "older_newcomer_is_no_source",
    ),
    # A joining node does not expect that its peers have just joined too.
    Mutant(
        "records-not-awaited-after-join",
        "replica/bootstrap/phases.py",
        "tuple(self._peers.hellos) if self._cluster.is_newcomer else ()",
        "()",
        "WholeBeforeServing",
        "older_newcomer_is_no_source",
    ),
    # A sync that came too early to count is left to the periodic exchanges.
    Mutant(
        "early-sync-not-repeated",
        "replica/bootstrap/bootstrap_peers.py",
        "self._scheduler.request_each(now_ms)",
        "pass",
        "BootstrapEnds",
        "early_sync_is_repeated",
    ),
    # A new node keeps an identity that its introducer has given up.
    Mutant(
        "introducer-not-followed",
        "replica/membership/cluster_check.py",
        "return self.local_cluster.was_introduced_by(replica) and not self._table.peers",
        "return False",
        "Convergence",
        "newcomer_follows_its_cluster",
    ),
    # A node without members adopts the identity of a node that is not its introducer.
    Mutant(
        "any-node-followed",
        "replica/membership/local_cluster.py",
        " and self._introducer.replica == replica",
        "",
        "ClustersStayApart",
        "newcomer_follows_its_cluster",
    ),
    # A member still adopts any identity that its introducer announces.
    Mutant(
        "introducer-followed-forever",
        "replica/membership/cluster_check.py",
        "return self.local_cluster.was_introduced_by(replica) and not self._table.peers",
        "return self.local_cluster.was_introduced_by(replica)",
        "Convergence",
        "newcomer_follows_its_cluster",
    ),
    # A source declines the exchanges of a new zone with a newer horizon, and opens none itself.
    Mutant(
        "horizon-of-new-zone-not-requested",
        "replica/repair/anti_entropy.py",
        "        self.zone_router.handle_newer_horizon(sender)\n",
        "",
        "BootstrapEnds",
        "new_zone_copies_from_older_horizon",
    ),
    # A copying node leads a GC round before it knows any horizon of its cluster.
    Mutant(
        "newcomer-leads-gc",
        "replica/gc/coordinator.py",
        "return self._is_bootstrapping() and self._horizon_state.latest.number == INITIAL_HORIZON.number",
        "return False",
        "HorizonsAreOrdered",
        "newcomers_agree_on_no_horizon",
    ),
    # A copying node never leads a GC round.
    Mutant(
        "copying-node-never-leads-gc",
        "replica/gc/coordinator.py",
        "return self._is_bootstrapping() and self._horizon_state.latest.number == INITIAL_HORIZON.number",
        "return self._is_bootstrapping()",
        "SpaceComesBack",
        "newcomers_agree_on_no_horizon",
    ),
    # Without a source, a sync with one of several copying nodes ends the copy.
    Mutant(
        "one-partial-copy-suffices",
        "replica/bootstrap/copy_progress.py",
        "unsynced = self._unsynced_peers()",
        "unsynced = []",
        "WholeBeforeServing",
        "partial_copies_are_all_merged",
    ),
    # A node without an introducer ends its copy although a silent seed may have the data.
    Mutant(
        "silent-seed-not-awaited",
        "replica/bootstrap/copy_progress.py",
        "introducer is None and not self.has_timed_out and self._has_silent_seed()",
        "False",
        "WholeBeforeServing",
        "copy_waits_for_silent_seed",
    ),
    # That wait has no time limit.
    Mutant(
        "silent-seed-awaited-forever",
        "replica/bootstrap/copy_progress.py",
        "introducer is None and not self.has_timed_out and self._has_silent_seed()",
        "introducer is None and self._has_silent_seed()",
        "BootstrapEnds",
        "copy_waits_for_silent_seed",
    ),
)
