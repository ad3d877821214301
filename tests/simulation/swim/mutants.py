"""Deliberate bugs in the SWIM protocol, each with the experiment that must detect it."""

from tests.simulation.world.mutant import Mutant

MEMBER_MUTANTS: tuple[Mutant, ...] = (
    # A suspect stays suspected although it has announced that it is alive in a higher incarnation.
    Mutant(
        "suspicion-that-ignores-refutation",
        path="replica/membership/swim/member_table.py",
        old="        elif claim.outranks(peer.claim):\n            self._set_claim(peer, claim)\n",
        new="        elif claim.outranks(peer.claim) and peer.suspicion is None:\n"
        "            self._set_claim(peer, claim)\n",
        invariant="AllAliveAgain",
        experiment="loss",
    ),
    # A suspect is declared down although a frame arrived from it during the suspicion.
    Mutant(
        "suspect-down-although-it-was-heard",
        path="replica/membership/swim/failure_detector.py",
        old="if peer.heard_ms is not None and peer.heard_ms >= suspicion.started_ms:",
        new="if False:",
        invariant="NoFalseDown",
        experiment="loss",
        first_seed=10,
    ),
    # A node does not notice that it was frozen itself, and blames its peers for the silence.
    Mutant(
        "others-blamed-for-the-own-stall",
        path="replica/membership/swim/membership.py",
        old="        if overdue_ms > STALL_MS:\n",
        new="        if False:\n",
        invariant="StallBlamesNobody",
        experiment="freeze",
    ),
    # A state from another generation of a member is applied to the current one.
    Mutant(
        "incarnation-taken-from-another-start",
        path="replica/membership/swim/member_table.py",
        old="        if peer is None or message.claim.generation != peer.member.generation:\n",
        new="        if peer is None:\n",
        invariant="Invariants",
        experiment="rejoin",
        first_seed=19,
    ),
    # A node adopts what a peer says about it, such as "suspect", instead of refuting it.
    Mutant(
        "own-standing-taken-from-a-stranger",
        path="replica/membership/swim/member_table.py",
        old="            self._refute(claim)\n",
        new="            self._set_local_row(self.local_member, claim)\n",
        invariant="OwnWordOnly",
        experiment="loss",
    ),
    # State sync ignores the generation, so it misses a restarted member's record with a low version.
    Mutant(
        "digest-that-forgets-the-generation",
        path="replica/membership/swim/state_sync.py",
        old="remote_version = (digest.claim.generation, digest.version)\n        sends_record",
        new="remote_version = (row.member.generation, digest.version)\n        sends_record",
        invariant="TablesAgree",
        experiment="hearsay",
    ),
    # One peer's report marks a member as down at once, without a local suspicion first.
    Mutant(
        "down-on-one-word",
        path="replica/membership/swim/member_table.py",
        old="            claim = claim.with_state(MemberState.SUSPECT)\n            self._merge_suspicion",
        new="            self._set_claim(peer, claim)\n            self._merge_suspicion",
        invariant="NoFalseDown",
        experiment="partition",
    ),
    # Membership updates are gossiped forever, because their transmission limit is ignored.
    Mutant(
        "news-without-end",
        path="replica/membership/swim/dissemination.py",
        old="            remaining = [item for item in items if item.transmit_count < limit]\n",
        new="            remaining = items\n",
        invariant="Bounded",
        experiment="churn",
    ),
    # Seeds and down members are never contacted again, so the sides of a partition stay apart.
    Mutant(
        "silent-members-never-tried-again",
        path="replica/membership/swim/membership.py",
        old="            self._reconnect(now_ms)\n",
        new="            pass\n",
        invariant="AllAliveAgain",
        experiment="partition",
    ),
    # Every member counts as being in the local zone, so too many probes cross between zones.
    Mutant(
        "probes-of-all-zones-alike",
        path="replica/membership/swim/member_rows.py",
        old="        return peer.member.zone != self.local_member.zone\n",
        new="        return False\n",
        invariant="CrossZoneBounded",
        experiment="zones",
    ),
)
