"""Deterministic simulation testing: production replicas with simulated time, network and disks.

A random *seed* determines an entire run, so every failure can be replayed. A *mutant* is a deliberate bug
that a checker must detect. This package builds on ``kvgossip/lab/sim``, and its tests are in ``tests/sim``.

Start with ``run``, the general simulator. It builds a cluster from ``world``, drives it with ``clients`` and
``faults``, and lets the ``checkers`` judge it. A ``case`` is a seed with optional overrides, which ``shrink``
uses to minimize a failure. ``sweeps`` sums up many seeds, and ``recording`` replays one in a browser.

Each question has its own action of ``python -m tests.simulation``, which comments shorten to ``simulation``::

    check      Do the guarantees hold under random faults?     run, with the checkers of expiry and history
    mutants    Do the checkers catch deliberate bugs?          mutants
    datatypes  Are rare, scripted situations handled?          datatypes, scenarios
    bootstrap  Does a new node copy all the data?              scenarios.bootstrap_faults
    progress   Can hot keys or a fault stall replication?      scenarios.progress, spread
    ttl        Does every short history obey the TTL rules?    ttl
    members    Does SWIM work with a thousand nodes?           swim, swim_report
    glomers    How does it score on Gossip Glomers?            glomers
    (others)   How fast do writes spread, and at what cost?    experiments

Most of them run whole replicas in ``world``. ``swim`` borrows only its network, and ``ttl`` needs immutable
states in order to branch.

Other tests cover what is not simulated: older releases, Redis commands, reverts, compression (except in the
partition benchmark), ``--wait-for-seeds``, ``--repair-bandwidth``, what is withheld from a peer with a full
disk, deletes that a full disk leaves out of the history, and a node clock that is sent in several parts.
Scans and range deletes are simulated only with concurrent writes and a partition, and the replacement of
1,000 nodes only with ``kv`` keys and without faults.
"""

import os

COMMAND = "python -m tests.simulation"
MUTANT_VARIABLE = "SIMULATION_MUTANT"
"""In a process that runs a mutated copy of the code, this variable names the mutant."""


def replay_command(action: str, seed: int) -> str:
    """Return the command that runs one seed of ``action`` again, on the code that this process runs."""
    mutant = f" --mutant {os.environ[MUTANT_VARIABLE]}" if MUTANT_VARIABLE in os.environ else ""
    return f"{COMMAND} {action} --first {seed} --seeds 1{mutant}"
