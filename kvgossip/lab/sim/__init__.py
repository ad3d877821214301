"""Deterministic simulation, for ``kvgossip sim spread`` and ``bench partition --simulate``.

A random *seed* determines an entire run. (A node's ``seeds``, or "seed nodes", are unrelated: they are the
addresses through which it joins.)

``scheduler`` replaces time, and ``hosts`` has the latencies of disks and networks. The ``experiments`` spread
a rumor among the simplified nodes of ``epidemic``, or the complete replicas of an ``instant_cluster``. A
``driver`` performs a replica's effects. The simulations that test kvgossip build on this package, and are in
``tests/simulation`` of the source tree.
"""
