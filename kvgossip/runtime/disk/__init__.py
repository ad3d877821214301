"""Disk work off the event loop.

``disk_writer`` is the thread that commits batches, ``commit_delay`` decides when the next commit may start,
``compactor`` reclaims the space of obsolete values, and ``file_monitor`` notices removed files.
"""
