"""Experiments that users run: the ``partition`` benchmark, the ``demo``, and the spread of a rumor (``sim``).

They use real nodes, such as those of a ``local_cluster``, or replicas on simulated time (``sim``).
"""
