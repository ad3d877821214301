"""The simulated environment in which the production replicas run.

``network`` and ``disk`` replace I/O. The time of ``kvgossip/lab/sim/scheduler.py`` is the *true time*, from
which the clocks of each ``node`` deviate. ``cluster`` drives the replicas, ``requests`` submits client
requests to them, and ``checker`` is the base class of the invariant checkers. ``connections`` models the
transport, and ``runtime`` the inputs that a process gives its replica by itself.

Checkers never query a replica. They compare events with two independent records: the ``history`` of what
clients observed, and the ``oracle`` of what became durable. Those of membership get snapshots of the
member tables (``members``), with the true state of the processes and the network.

A node is *excused* from the availability check while it has a fault of its own, and shortly afterwards. Some
faults start a second cluster. Its nodes and writers are *foreign*, or *undecided* if they may join either.
"""
