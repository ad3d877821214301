"""``bench partition --simulate``: the benchmark's own run, on simulated nodes.

``experiment`` performs the same steps as on real nodes, on a ``SimulatedLoop``. Only its ``Cluster`` differs.
Each of the ``nodes`` is a complete replica on the simulator's scheduler, and the ``network`` stands
in for the peer transport and the emulated link. ``target`` assembles them, and ``workers`` spreads the runs
over the cores. A run is a function of its scenario and its seed.

Computation takes no simulated time, so the times are those of the protocol on idle hosts.
"""
