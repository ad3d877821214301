"""Mutants of the order of majority writes. ``scenarios/majority_writes.py`` has their experiments."""

from tests.simulation.world.mutant import Mutant

_STAGER = "replica/merging/entry_stager.py"
_ORDER = "replica/quorums/write_order.py"
_CHECKER, _HISTORIES = "MajorityWritesKeepOrder", "majority_writes"

MAJORITY_WRITE_MUTANTS = (
    # A peer confirms a write without saying that it has lost there.
    Mutant(
        "contested-write-is-not-reported",
        "replica/quorums/ack_responder.py",
        "self._uncontested.contested_among(writer, counters)",
        "()",
        _CHECKER,
        _HISTORIES,
    ),
    # A PUT counts as uncontested where it is new, although it has missed increments.
    Mutant(
        "missed-increments-contest-nothing",
        _STAGER,
        "job.has_contested = True",
        "pass",
        _CHECKER,
        _HISTORIES,
        first_seed=3,
    ),
    # An element counts as uncontested, although a delete of its set or map hides it.
    Mutant(
        "deleted-collection-contests-nothing",
        _STAGER,
        "expiry is not None and timestamp < expiry.permanent_cutoff",
        "False",
        _CHECKER,
        _HISTORIES,
    ),
    # A map field is not written again when a sibling has a later timestamp.
    Mutant(
        "later-sibling-overrules-nothing", _ORDER, "if latest is not own:", "if False:", _CHECKER, _HISTORIES
    ),
    # A PUT is written again over the delete that followed it.
    Mutant(
        "put-overwrites-its-own-delete",
        _ORDER,
        "if unknown and not self._has_all_members else None",
        "if False else None",
        "NoResurrection",
        "delete_overtakes_put",
    ),
    # A write whose precondition fails is stored all the same.
    Mutant(
        "refused-write-is-stored",
        "replica/writes/datatypes/element_writes.py",
        "    if rejection is not None:\n",
        "    if rejection is not None:\n        _stage_value(state, write.value)\n",
        "RefusedWritesVanish",
        _HISTORIES,
    ),
)
