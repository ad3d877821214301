"""Mutants of batches and of single-key rumors."""

from tests.simulation.world.mutant import Mutant

_RUMORS = "replica/gossip/rumor_mongering.py"
_BATCH_PEERS = "replica/gossip/batch_peers.py"
_BATCH_RUMORS = "replica/gossip/batch_rumors.py"
_ALL_HAVE_IT = "if self.peers.links.keys() <= batch.known_by:"

SPREAD_MUTANTS = (
    # -- batches; the seed selects the shape of the zone
    # Each peer's arc also covers those of the peers after it.
    Mutant(
        "arcs-overlap",
        _BATCH_PEERS,
        "link.point for link in chosen[1:]",
        "arc_end for link in chosen[1:]",
        "ValuesArriveOnce",
        "healthy_ring",
    ),
    # A node leaves its arc to the later rounds.
    Mutant(
        "arc-is-not-served",
        _BATCH_RUMORS,
        "self.peers.targets(push.arc_end, now_ms)",
        "[]",
        "ValuesArriveOnce",
        "healthy_ring",
        first_seed=2,
    ),
    # A node pushes to its whole arc itself.
    Mutant(
        "arc-is-not-divided",
        _BATCH_PEERS,
        "if len(arc) <= fanout:",
        "if True:",
        "ValuesArriveOnce",
        "healthy_ring",
        first_seed=2,
    ),
    # A node never requests a batch whose ID it has been sent.
    Mutant(
        "announced-batch-not-requested",
        _BATCH_RUMORS,
        "wanted.append(rumor.id)",
        "pass",
        "WritesReachZone",
        "ring_dead_writer",
    ),
    # A node keeps asking the first peer that announced a batch, although its pushes are lost.
    Mutant(
        "batch-requested-from-one-peer-only",
        "replica/gossip/batch_inbox.py",
        "patience_ms = 2 * earlier.patience_ms",
        "return False",
        "WritesReachZone",
        "mute_member",
        first_seed=1,
    ),
    # A writer confirms a batch that one member has yet to acknowledge.
    Mutant(
        "batch-confirmed-too-early",
        _BATCH_RUMORS,
        _ALL_HAVE_IT,
        "if len(self.peers.links.keys() - batch.known_by) <= 1:",
        "AllHaveIt",
        "frozen_member",
    ),
    # A node trusts the confirmation of a writer that sees other members.
    Mutant(
        "batch-confirmed-for-other-members",
        _BATCH_RUMORS,
        "if confirmation.members == self._members:",
        "if True:",
        "AllHaveIt",
        "ring_stale_view",
    ),
    # A node relies on its first successor to pass a batch on.
    Mutant(
        "batch-trusts-one-successor",
        _BATCH_PEERS,
        "timely_count == SUCCESSOR_COUNT",
        "timely_count == 1",
        "WritesReachZone",
        "mute_member",
        first_seed=1,
    ),
    # -- batches of a writer with a raised ``own_fanout``
    # A writer confirms a batch as soon as one peer has acknowledged it.
    Mutant(
        "all-have-what-one-has",
        _BATCH_RUMORS,
        _ALL_HAVE_IT,
        "if batch.known_by:",
        "AllHaveIt",
        "lost_frames",
    ),
    # A peer counts as having a batch as soon as it is sent.
    Mutant(
        "all-have-what-was-sent",
        _BATCH_RUMORS,
        "link.push(batch, arc_end, now_ms)",
        "link.push(batch, arc_end, now_ms); batch.known_by.add(link.address)",
        "AllHaveIt",
        "lost_frames",
    ),
    # The acknowledgment of one batch also counts for earlier ones, which may have been lost.
    Mutant(
        "all-have-what-lies-before-an-answer",
        _BATCH_RUMORS,
        "self._record_contact(sender, ack.sequence, now_ms, is_useless=not new_count)",
        "for id in [id for id in self._hot if id <= ack.sequence]:"
        " self._record_contact(sender, id, now_ms, is_useless=not new_count)",
        "AllHaveIt",
        "lost_frames",
    ),
    # The fingerprint in a confirmation does not depend on the members that the writer sees.
    Mutant(
        "all-of-other-members-have-it",
        _BATCH_RUMORS,
        "if fingerprint != self._members:",
        "if False:",
        "AllHaveIt",
        "stale_view",
    ),
    # A writer confirms a batch that its own targets have acknowledged, but may not have passed on.
    Mutant(
        "confirmed-without-a-relay-report",
        _BATCH_RUMORS,
        _ALL_HAVE_IT,
        "if len(batch.known_by) >= len(self.peers.own_targets(now_ms)):",
        "AllHaveIt",
        "dead_relay",
    ),
    # A node never announces a peer's batch whose confirmation does not come.
    Mutant(
        "unconfirmed-updates-are-dropped",
        _BATCH_RUMORS,
        "if now_ms >= ends_ms:",
        "if now_ms >= ends_ms or not batch.is_own:",
        "WritesReachZone",
        "dead_writer",
    ),
    # -- single-key rumors on the ring
    # A rumor skips its successors and goes to random peers only, and so may miss one.
    Mutant(
        "rumor-ignores-its-group",
        _RUMORS,
        "for address in self._successors:",
        "for address in ():",
        "WritesReachZone",
        "large_values",
        first_seed=4,
    ),
    # Rumors have no ring, and go to random peers only.
    Mutant(
        "rumors-without-a-ring",
        "replica/gossip/hot_rumors.py",
        "        and tuning.fanout > 1\n",
        "        and False\n",
        "ValuesArriveOnce",
        "healthy_ring",
    ),
    # A node relies on its first successor to pass a rumor on.
    Mutant(
        "ring-trusts-one-successor",
        _RUMORS,
        "SUCCESSOR_COUNT if rumor.has_had_round else 1",
        "1",
        "WritesReachZone",
        "mute_member_large_values",
        first_seed=1,
    ),
    # The dot of a write that has lost a conflict is not passed on.
    Mutant(
        "losing-write-ends-its-rumor",
        "replica/gossip/forwarder.py",
        "            if job.absorbed:\n",
        "            if False:\n",
        "DotsReachAll",
        "contended_large_key",
        first_seed=1,
    ),
    # A peer that has a version is assumed to know every write that the version superseded.
    Mutant(
        "same-version-has-same-dots",
        _RUMORS,
        "return self._policy.uses_ring and bool(lineage.superseded)",
        "return False",
        "DotsReachAll",
        "contended_large_key",
    ),
)
