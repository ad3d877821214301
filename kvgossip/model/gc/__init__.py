"""The rules for tombstone garbage collection (GC), which is based on causal stability.

* ``horizon``: which tombstones every member has seen, and may therefore be removed.
* ``deadline``: when the collector must next examine an entry.
* ``deleted_writes``, ``resurrection``: how to detect and remove deleted data from a node that missed GC.
* ``outdated_expiry``, ``recreated_counter``: how to revoke a TTL whose cancellation has been collected.

``protocol/gc_agreement.py`` agrees on each horizon, and ``node/gc`` removes the rows.
"""
