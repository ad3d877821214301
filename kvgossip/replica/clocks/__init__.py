"""Protects timestamps and TTLs from a wrong system clock by comparing it with the peers' clocks.

A node has three times. Its *system time* is what the host reports. Its *corrected time* (``wall_clock``)
follows the peers if the system clock seems wrong, and is what reads and writes use. *Cluster time*
(``gc/cluster_time.py``) is the more conservative median of a majority's clocks, by which expired values are
removed from disk. The clock offsets are measured in ``clocks/clock_skew.py``.
"""
