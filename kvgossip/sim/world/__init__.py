"""The simulated environment in which the production replicas run.

* ``scheduler``, ``clock``, ``network``, ``connections``, ``zones`` and ``disk`` replace time and I/O.
* ``node`` and ``cluster`` drive the replicas, and ``requests`` submits client requests to them.
* ``history`` records what clients observed, and ``oracle`` what became durable.
* ``checker`` is the base class of the invariant checkers, which read those two records.
* ``instant_cluster`` is a simpler cluster without latency, for scripted scenarios.
"""
