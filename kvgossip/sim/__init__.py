"""Deterministic simulation testing: production replicas with simulated time, network and disks.

A random *seed* determines an entire run, so every failure can be replayed. (A node's ``seeds``, or "seed
nodes", are unrelated: they are the addresses through which it joins.)

Start with ``run``, the general simulator. It builds a cluster from ``world``, drives it with ``clients`` and
``faults``, and lets the ``checkers`` judge it. A ``case`` is a seed with optional overrides, which ``shrink``
uses to minimize a failure. ``sweeps`` sums up many seeds, and ``recording`` replays one in a browser.

Each question has its own ``kvgossip sim`` command::

    check      Do the guarantees hold under random faults?     run, with the checkers of expiry and history
    mutants    Do the checkers catch deliberate bugs?          mutants
    datatypes  Are rare, scripted situations handled?          datatypes, scenarios
    bootstrap  Does a new node copy all the data?              scenarios.bootstrap_faults
    progress   Can hot keys or a fault stall replication?      scenarios.progress, spread
    ttl        Does every short history obey the TTL rules?    ttl
    members    Does SWIM work with a thousand nodes?           swim, swim_report
    glomers    How does it score on Gossip Glomers?            glomers
    (others)   How fast do writes spread, and at what cost?    experiments, epidemic

Most of them run whole replicas in ``world``. ``swim`` borrows only its scheduler and network, ``ttl`` needs
immutable states in order to branch, and ``epidemic`` follows the synchronous model of Demers et al.
"""
