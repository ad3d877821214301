"""Mutants of the rules by which a cluster returns to normal. ``scenarios/recovery.py`` catches them."""

from tests.simulation.world.mutant import Mutant

RECOVERY_MUTANTS = (
    # -- what a node stores about a member is what it last knew
    Mutant(
        "return-of-member-not-stored",
        "replica/membership/swim/member_rows.py",
        "if _without_suspicion(claim) != _without_suspicion(peer.claim) or",
        "if (not claim.is_present and claim != peer.claim) or",
        "ForgettingWaits",
        "healed_member_survives_restart",
    ),
    # After a restart, a peer's fuller record of a stopped member counts as a new departure.
    Mutant(
        "restart-resets-departure-time",
        "replica/membership/absent_members.py",
        "elif peer.claim != self._claims.get(replica):",
        "else:",
        "DepartedMembersAreForgotten",
        "restarts_do_not_postpone_forgetting",
    ),
    # -- members find each other without a seed
    Mutant(
        "stopped-members-never-contacted",
        "replica/membership/swim/membership.py",
        "            self._contact_stopped_member()\n",
        "",
        "ChecksPassTruly",
        "stopped_nodes_meet_without_seed",
    ),
    Mutant(
        "only-isolated-nodes-contact-stopped-members",
        "replica/membership/swim/membership.py",
        "if not table.stopped:",
        "if not table.stopped or table.has_live:",
        "MembersReunite",
        "stopped_node_is_found_by_moved_peers",
    ),
    Mutant(
        "search-for-stopped-member-alarms-stranger",
        "replica/membership/cluster_check.py",
        "hello.seeks_stopped_member",
        "False",
        "NodesAreHealthy",
        "stranger_at_stopped_address_is_healthy",
    ),
    # -- member tables converge
    Mutant(
        "older-record-hears-of-no-removal",
        "replica/membership/swim/state_sync.py",
        "if row.shared_claim.outranks(digest.claim) and not sends_record:",
        "if row.shared_claim.outranks(digest.claim) and remote_version >= local_version:",
        "MemberTablesAgree",
        "absent_node_learns_who_was_forgotten",
    ),
    # A peer is told to forget a member, even if it knows a later incarnation.
    Mutant(
        "removal-outranks-refutation",
        "replica/membership/swim/state_sync.py",
        "        if row.shared_claim.outranks(digest.claim) and not sends_record:\n",
        "        if row.is_forgotten:\n"
        "            forgotten = digest.claim.with_state(MemberState.FORGOTTEN)\n"
        "            differences.claims.append(Claim(digest.replica, forgotten, NO_REPLICA))\n"
        "        elif row.shared_claim.outranks(digest.claim) and not sends_record:\n",
        "RefutedMembersStay",
        "refuted_member_stays",
    ),
    # Each measurement makes a new version of the member record, so the tables never stay equal.
    Mutant(
        "unchanged-load-is-republished",
        "replica/health/reporter.py",
        "elif record != local:",
        "else:",
        "IdleClustersAreQuiet",
        "stopped_nodes_meet_without_seed",
    ),
    # -- only a majority that is really running forgets by timer
    Mutant(
        "stored-members-make-a-majority",
        "replica/membership/absent_members.py",
        " or not may_forget:\n"
        "                self._due_ms.pop(replica, None)\n"
        "            elif self._has_heard_majority(peer.member, now.monotonic_ms):",
        ":\n                pass\n            elif table.has_majority:",
        "OnlyMajoritiesForget",
        "lone_node_forgets_nobody",
    ),
    Mutant(
        "unheard-members-make-a-majority",
        "replica/membership/absent_members.py",
        "return self._membership.table.has_running_majority(since_ms)",
        "return True",
        "OnlyMajoritiesForget",
        "cut_off_pair_forgets_nobody",
    ),
    Mutant(
        "new-majority-forgets-at-once",
        "replica/membership/absent_members.py",
        "return now_ms >= self._majority_since_ms + self._short_wait_ms",
        "return True",
        "RunningMembersStay",
        "returning_node_forgets_nobody",
    ),
    # -- a node that is rightly alone collects its garbage and serves majorities
    Mutant(
        "last-node-waits-for-its-seed",
        "replica/membership/cluster_search.py",
        "if discovery.is_settled and",
        "if False and",
        "SpaceComesBack",
        "last_node_collects",
    ),
    Mutant(
        "node-with-data-waits-for-join-target",
        "replica/membership/cluster_search.py",
        "target in check.first_join_targets and ",
        "",
        "NodesAreHealthy",
        "failed_join_changes_nothing",
    ),
    Mutant(
        "empty-local-ports-count-as-silent-seeds",
        "replica/membership/cluster_search.py",
        "self._tried_ports.add(to)",
        "pass",
        "SpaceComesBack",
        "lone_embedded_node_collects",
    ),
    # -- a host name is no identity
    Mutant(
        "host-name-identifies-a-successor",
        "model/member.py",
        " or HOST_NAME_TAG in (*self.tags, *other.tags):",
        ":",
        "ForgettingWaits",
        "same_host_name_evicts_nobody",
    ),
    # -- an address conflict is reported, and the refused member stays
    Mutant(
        "refused-member-counts-as-replaced",
        "replica/membership/swim/membership.py",
        "if not self.conflicts.is_refused(replica, now_ms):",
        "if True:",
        "RunningMembersStay",
        "copied_address_evicts_nobody",
    ),
    # The process that holds the address never hears from the refused one, and forgets it for everyone.
    Mutant(
        "notice-of-refusal-ignored",
        "replica/membership/swim/membership.py",
        "self.conflicts.handle_notices(message.claims, now_ms)",
        "pass",
        "RunningMembersStay",
        "copied_address_evicts_nobody",
    ),
    Mutant(
        "address-refusal-ignored",
        "replica/replica.py",
        "self.peers.handle_address_refused(address, source_ip, now.monotonic_ms)",
        "pass",
        "ConflictsAreReported",
        "copied_address_evicts_nobody",
    ),
)
