"""State-based CRDTs. Every merge is commutative, associative and idempotent.

An *entry* is the replicated state of one key or element. A delete leaves a *tombstone*, a write without a
value, which keeps older writes from returning until GC removes it (``model/gc``). The types are:

* The last-write-wins (LWW) register of a ``kv`` key, in which the later timestamp wins.
* The multi-value register of an ``mv`` key. A client that writes sends its *context*, the version vector of
  what it has read, and supersedes those writes, as well as tombstones and duplicates of its value. Concurrent
  writes thus survive side by side, as *siblings*, until a client that has read them all writes again. A PUT
  without a context keeps all other values, while a DELETE without one removes all local siblings.
* The counter, which a ``kv`` key or map field becomes when it is incremented. Its value is the *base*, the
  integer of its last PUT, plus one *shard* per writer, the running total of that writer's increments. A PUT
  or DELETE *resets* the shards, which cancels the increments that it has observed.
* The add-wins (observed-remove) set and the map, which have no class of their own. Each element is a row with
  a multi-value register or a counter, and an *expiry row* holds the TTL of the whole collection.

A value carries its own expiry time. A *touch* changes the TTL of a ``kv`` key or a collection without
rewriting it, like Redis's EXPIRE. A counter or collection needs one TTL for the writes of all nodes, its
*shared expiry*. When that runs out at 12:00, that time becomes the *cutoff*: reads ignore the writes with
earlier timestamps, even those that arrive afterward. A shard is judged by its latest increment, so if its
writer goes on past 12:00 without knowing of the TTL, its whole total still counts. The *TTL history* lists
the periods that TTLs have covered, so that a new TTL does not revive expired data, while a renewal that
another node made in time does. Rows in the *old format* have no TTL history (see ``expiry``).

In reading order, the types are in ``value``, ``lww_register``, ``mv_register``, ``expiry``,
``counter_shards`` and ``counter``. ``entry`` merges and reads any of them. ``mutations`` applies a local PUT,
DELETE or touch, and ``increment`` an increment.

Local writes continue in ``replica/writes``, and remote merges in ``replica/merging/merger.py``.
"""
