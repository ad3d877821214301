"""Checks counters, sets and maps whose TTLs expire during a run.

The exact result of a read depends on timestamps and on the order of delivery, so only bounds are checked. A
write is *required* if no delete or TTL can have removed it, and *forbidden* if one certainly has. Any other
write may or may not be visible. The *owner* is the key of the counter, set or map, and its ``value_keys`` are
the counter itself or the elements.

``operations`` draws and records requests, and ``reads`` judges one read. ``checker`` applies that to full
simulations, and ``partitions`` to short schedules of partitions and clock skew. Both run whole nodes with
garbage collection, unlike the exhaustive search of short histories in ``ttl/``.
"""
