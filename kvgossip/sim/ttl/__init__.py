"""A bounded model checker for the TTLs of keys, counters, sets and maps.

``search`` enumerates short histories of the commands in ``commands``. ``cluster`` runs each history on the
production code that ``node`` wraps, and records what the clients saw. ``rules`` judges that record, and
``report`` collects the counterexamples for ``kvgossip sim ttl``.

``rules`` takes the bounds of each write's lifetime from ``survival`` and ``deadline``. Both query the record
through ``event_log``, and allow the exceptions in ``storage_limits``. ``conflicts`` excuses the writes that
last-write-wins may discard.
"""
