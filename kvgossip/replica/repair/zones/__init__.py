"""Anti-entropy between zones, which runs between their gateways (``membership/zone_map.py``).

Another node *delegates* its exchange to its gateway, and *bypasses* the gateway only if that fails. A running
transfer *reserves* the peer's zone, so that no second exchange carries the same entries. Repaired entries are
passed on by further exchanges, a *cascade*.

``router`` decides which exchanges may start, using ``gateway`` and ``reservations``. In the examples, A1 is
the gateway of zone A, and A2 is its neighbor.
"""
