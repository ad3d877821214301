"""``kvgossip apply``, which updates keys to match files, and the guards that it shares with ``mirror``.

A node is *cut off* if its cluster has other members, but it cannot complete an anti-entropy round with any of
them. It still serves clients, with data that may be stale.

In reading order: ``apply`` is the command, ``apply_files`` reads all files, ``apply_writer`` plans and writes
the differences, and ``apply_report`` prints them. ``guards`` decides whether a listing can be trusted.
"""
