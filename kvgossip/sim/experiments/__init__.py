"""Experiments that measure replication speed and traffic over many seeds.

The metrics are those of Demers et al. 1987: *residue* is the fraction of nodes that a rumor missed, *traffic*
the number of updates sent per node, and ``t_avg`` and ``t_last`` the mean and latest arrival, in rounds
(cycles) or in simulated time. A *setting* is one combination of parameters, such as cluster size and fan-out.

``spread`` and ``demers`` use the simplified nodes of ``sim/epidemic.py``, which ``full_replicas`` validates.
``loss`` and ``cross_zone`` run whole replicas in the ``harness``, and ``failure_detection`` uses
``sim/swim``. ``sweep`` runs them, ``result`` defines the stored statistics, and ``report`` and ``plots``
present them, along with the results that ``cli/simulator/partition.py`` takes from the partition benchmark.
"""
