"""The rules for garbage collection (GC), which is based on causal stability.

A tombstone is needed for as long as a write that it deleted may still arrive. The members of the cluster
therefore agree from time to time on a *GC horizon* (the ``frontier`` in settings). It states:

* ``seen``: all members have applied these writes. If one of them arrives again in a delayed message, the
  receiver finds its dot in the node clock, and does not mistake it for a new write.
* ``stable_timestamp``: all future writes will have a later timestamp, so they beat an older tombstone anyway.
* ``expired_ms`` and ``cleared_ms``: how far expired counters, sets and maps may be removed.

If the write A:7 deletes a key at 11:00, its tombstone can be *collected* under the first horizon whose
``seen`` contains A:7 and whose ``stable_timestamp`` has reached 11:00. An expired value first becomes a
tombstone. An expired counter, set or map waits for the horizon too, because another node may have renewed its
TTL in time, and that renewal must still find the data.

In reading order: ``horizon`` decides what may be collected, and ``deadline`` when an entry must next be
examined. A node that missed a horizon, such as one restored from a backup, still has what the others have
collected. ``resurrection`` keeps it from bringing back deleted data, and ``outdated_expiry`` from reapplying
TTLs that were canceled.

``replica/gc/agreement.py`` agrees on each horizon, and ``replica/gc`` removes the rows.
"""
