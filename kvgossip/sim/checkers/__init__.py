"""Invariant checkers, which observe a simulated run without querying the replicas.

Each class checks one invariant and derives from ``Checker`` (``sim/world/checker.py``). Class names appear in
the output of ``kvgossip sim`` and in the mutant tables, so they must stay stable. P1 to P7 are the
guarantees of the store, as numbered in ``tests/FAULTS.md``.
"""
