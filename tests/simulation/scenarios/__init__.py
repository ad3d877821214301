"""Scripted situations that ``simulation check`` seldom produces, or judges too late.

A *scenario* drives a small cluster through fixed steps, and raises ``Violation`` if a guarantee is broken.
``experiment_runner.py`` gives it the name by which tests and mutants run it. ``script`` has shared steps,
and the other modules are grouped by subject::

    Replication         replication, journal, progress, faults
    Client guarantees   acks, reads, sessions, convergence_checks, history
    Deletes and GC      deletes, counter_resets, absences, rejoins
    Membership          recovery, operator_histories
    New nodes           joins, bootstrap, bootstrap_faults
"""
