"""Scenario tests for the semantics of counters, sets, maps and TTLs on a three-node cluster.

``cluster`` is the shared harness, whose ``heal`` ends any partition and waits for convergence.
``reference_model`` compares it with a single server, and ``stale_rejoin`` does so after a node returns.
``partition_cases`` and ``late_updates`` are scripted, and ``ranges`` covers scans and range deletes.
``simulation datatypes`` runs them by the names that ``experiment_runner.py`` gives them.

In the requests, ``Write(key, None)`` is a delete, a touch with an expiry of 0 clears the TTL, and a *drop*
deletes a whole map.
"""
