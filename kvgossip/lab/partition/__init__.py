"""``kvgossip bench``: benchmarks that users run on local nodes or on their own cluster.

A *run* partitions and heals a cluster once. A *scenario* is one choice of parameters, which may be run
several times, and a *sweep* compares the scenarios that ``--vary`` produces. A *mechanism* is a way in which
entries travel: rumor mongering or anti-entropy. A received entry
is *new* if it changes the node's data, *superseded* if it arrives for the first time but loses to what the
node has, and otherwise a *duplicate*.

In reading order: ``experiment`` performs one run. Its nodes come from ``local_nodes`` (with ``link``) or
from ``existing_cluster`` (with ``member_discovery``), and ``cluster_setup`` separates them into ``sides``.
``workload`` plans the writes, ``load`` and ``replication`` time requests through ``node_client``, and
``verification`` checks the outcome. A run yields ``measurements``, from which ``result`` derives
the ``metrics``, and ``findings`` the ``effects`` of a sweep. ``tasks`` handles interruptions and shows the
progress.

``simulated`` provides the nodes for ``--simulate``, and ``clock`` their time.
"""
