"""Scenario tests for the semantics of counters, sets, maps and TTLs on a three-node cluster.

``cluster`` is the shared harness, and ``runner`` lists the experiments. ``kvgossip sim tallies`` runs them.
"""
