"""Further experiments on replication, with the terms and results of ``kvgossip/lab/sim/experiments``.

``demers`` uses the simplified nodes of ``paper_epidemic``. ``loss`` and ``cross_zone`` run whole replicas in
the ``harness``, and ``failure_detection`` uses ``swim/``. ``report`` and ``plots`` present them, along with
the results of ``kvgossip sim spread`` and those that ``commands/partition.py`` takes from the benchmark.
"""
