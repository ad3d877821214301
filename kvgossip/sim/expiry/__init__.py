"""Checks counters, sets and maps whose TTLs expire during a run.

``operations.py`` draws and records requests, and ``read_context.py`` gathers those that bear on one read.
``required.py`` and ``forbidden.py`` derive which writes that read must and must not show, and ``reads.py``
compares a node's rows with that. ``checker.py`` applies these rules to full simulations, and
``partitions.py`` to short schedules of partitions and clock skew. Both run whole nodes with garbage
collection, unlike the exhaustive search of short histories in ``sim/ttl``.
"""
