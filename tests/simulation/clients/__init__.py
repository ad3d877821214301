"""Simulated clients that generate the writes, reads and watches of a run.

``workload`` is the main register workload. The other modules exercise counters, sessions, watches and
cross-zone replication.
"""
