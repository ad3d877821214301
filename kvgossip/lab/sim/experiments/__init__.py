"""``kvgossip sim spread``: experiments that measure the speed and traffic of gossip over many seeds.

The metrics are those of Demers et al. 1987: *residue* is the fraction of nodes that a rumor missed, *traffic*
the number of updates sent per node, and ``t_avg`` and ``t_last`` the mean and latest arrival, in rounds
(cycles). A *setting* is one combination of parameters, such as cluster size and fan-out.

``spread`` uses the simplified nodes of ``lab/sim/epidemic.py``, which ``full_replicas`` validates. ``sweep``
runs the seeds, ``result`` defines the stored statistics, and ``markdown`` and ``plots`` present them.
"""
