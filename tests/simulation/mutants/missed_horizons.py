"""Mutants of ``replica/gc/horizon_state.py``, whose rules keep a key deleted when several nodes return.

``scenarios/missed_horizons.py`` and ``scenarios/horizon_races.py`` have their experiments.
"""

from tests.simulation.world.mutant import Mutant

MISSED_HORIZON_MUTANTS = (
    # -- rule 1: two nodes run an exchange only while they know the same latest horizon
    # A responder that is behind accepts an initiator that has not heard of its latest horizon.
    Mutant(
        "unaware-initiator-accepted",
        "replica/repair/anti_entropy.py",
        "elif senders_latest_id < latest.id:",
        "elif senders_latest_id < horizon.id:",
        "HorizonsCoverDeletes",
        "unaware_push_overtakes_clock",
    ),
    # A responder accepts an initiator that is behind a horizon of which the responder has not heard.
    Mutant(
        "unaware-responder-accepts",
        "replica/repair/anti_entropy.py",
        " or senders_latest_id > latest.id:",
        ":",
        "HorizonsCoverDeletes",
        "responder_misses_combined_horizon",
    ),
    # An initiator does not say which horizon it is behind.
    Mutant(
        "latest-horizon-not-sent",
        "replica/repair/initiator.py",
        "snapshot.latest_horizon.id if snapshot.is_behind else NO_HORIZON",
        "NO_HORIZON",
        "Convergence",
        "missed_horizons",
        first_seed=5,
    ),
    # A responder assumes that an initiator that is behind knows the latest horizon.
    Mutant(
        "latest-horizon-assumed",
        "replica/repair/anti_entropy.py",
        "request.latest_horizon_id if request.is_behind",
        "latest.id if request.is_behind",
        "HorizonsCoverDeletes",
        "missed_horizons",
        first_seed=5,
    ),
    # A responder that is behind answers an unaware initiator with its effective horizon.
    Mutant(
        "effective-horizon-shared",
        "replica/repair/anti_entropy.py",
        "HorizonShare(latest.encode())",
        "HorizonShare(horizon.encode())",
        "Convergence",
        "responder_misses_combined_horizon",
    ),
    # An exchange goes on although a node has heard of a later horizon.
    Mutant(
        "exchange-outlives-latest-horizon",
        "replica/repair/anti_entropy.py",
        "if (self._horizon_id, self._latest_id) != current_ids:",
        "self._latest_id = current_ids[1]\n        if self._horizon_id != current_ids[0]:",
        "HorizonsCoverDeletes",
        "early_push_overtakes_clock",
    ),
    # An initiator trusts a responder that covers only its effective horizon.
    Mutant(
        "peer-tested-against-effective-horizon",
        "replica/repair/initiator.py",
        "self._snapshot.latest_horizon.seen",
        "self._snapshot.gc_horizon.seen",
        "HorizonsCoverDeletes",
        "half_caught_up_node_fetches",
    ),
    # A large entry stays trusted although the node has heard of a later horizon while fetching it.
    Mutant(
        "entry-outlives-latest-horizon",
        "replica/merging/stale_filter.py",
        " or origin.horizon_id != self._horizon_state.latest.id",
        "",
        "HorizonsCoverDeletes",
        "large_push_overtakes_clock",
    ),
    # -- rule 2: a node that is behind adopts a clock only if the peer has checked every row that may be stale
    Mutant(
        "initiator-adopts-clock-over-unchecked-rows",
        "replica/repair/exchange_merges.py",
        "if is_clock and not self._horizon_state.may_adopt_clock(exchange.batch_number):",
        "if False:",
        "HorizonsCoverDeletes",
        "rumor_overtakes_clock",
    ),
    Mutant(
        "responder-adopts-clock-over-unchecked-rows",
        "replica/repair/exchange_merges.py",
        "if not self._horizon_state.may_adopt_clock(batch_number):",
        "if False:",
        "HorizonsCoverDeletes",
        "rumor_overtakes_initiators_clock",
    ),
    # An old write that arrives during an exchange goes unnoticed.
    Mutant(
        "unchecked-write-not-recorded",
        "replica/merging/entry_stager.py",
        "if is_unchecked and len(job.updates) > update_count:",
        "if False:",
        "HorizonsCoverDeletes",
        "rumor_overtakes_clock",
    ),
    # An entry from an exchange counts as checked although its sender is behind too.
    Mutant(
        "sender-that-is-behind-vouches",
        "replica/merging/stale_filter.py",
        "(isinstance(origin, ExchangeOrigin) and not self.may_be_stale(origin))",
        "isinstance(origin, ExchangeOrigin)",
        "HorizonsCoverDeletes",
        "stale_push_overtakes_clock",
    ),
    # Rows that are not committed yet when the node hears of the horizon count as checked.
    Mutant(
        "uncommitted-rows-count-as-checked",
        "replica/gc/horizon_state.py",
        "            self.record_unchecked_rows()  # those that are not committed yet\n",
        "",
        "HorizonsCoverDeletes",
        "horizon_arrives_during_commit",
    ),
    # The batch that is being committed when an exchange opens counts as compared.
    Mutant(
        "batch-in-flight-counts-as-compared",
        "replica/writes/group_commit.py",
        "self.open_batch_number - (2 if self.is_writing else 1)",
        "self.open_batch_number - 1",
        "HorizonsCoverDeletes",
        "exchange_opens_during_commit",
    ),
    # A stale row that has got a new sibling since it was pushed counts as checked.
    Mutant(
        "changed-stale-row-counts-as-checked",
        "replica/repair/exchange_merges.py",
        "if not isinstance(current, LwwRegister):\n                return False",
        "if not isinstance(current, LwwRegister):\n                return True",
        "HorizonsCoverDeletes",
        "sibling_precedes_verdict",
    ),
    # A new TTL saves a value that the peer has reported as deleted.
    Mutant(
        "new-ttl-saves-stale-row",
        "replica/repair/exchange_merges.py",
        "if current.dot not in sent_dots:",
        "if True:",
        "HorizonsCoverDeletes",
        "ttl_precedes_verdict",
    ),
    # A node that is behind is not told that the responder has replaced the value that it pushed.
    Mutant(
        "replaced-value-not-reported",
        "replica/merging/stale_filter.py",
        "job.stale_results[index] = ROW_OUTDATED",
        "pass",
        "HorizonsCoverDeletes",
        "rewrite_precedes_push",
    ),
    # A node that is behind is told to drop a tombstone, although the deleted write may yet arrive.
    Mutant(
        "tombstone-reported-as-stale",
        "replica/merging/stale_filter.py",
        "if not (is_row_gone and remote.is_tombstone):",
        "if True:",
        "HorizonsCoverDeletes",
        "tombstone_precedes_its_value",
    ),
    # -- rule 3: a new horizon keeps the applied writes of the one that it replaces
    Mutant(
        "applied-writes-of-replaced-horizon-dropped",
        "replica/gc/horizon_state.py",
        "self.effective.seen.join(self.applied_writes)",
        "self.effective.seen",
        "HorizonsCoverDeletes",
        "horizon_replaces_applied_one",
    ),
)
