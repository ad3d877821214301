"""Protects timestamps and TTLs from a wrong system clock by comparing it with the peers' clocks.

* ``wall_clock.py``: the skew-corrected time that reads and writes use.
* ``cluster_time.py``: the more conservative median time by which expired values are removed.

The clock offsets are measured in ``protocol/clock_skew.py``.
"""
