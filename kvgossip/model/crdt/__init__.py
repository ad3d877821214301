"""State-based CRDTs. Every merge is commutative, associative and idempotent.

The types, in reading order:

* ``value``: the payload that a client stores.
* ``lww_register``: the last-write-wins register (``kv`` keys).
* ``mv_register``: the multi-value register (``mv`` keys), after Almeida et al. (2014).
* ``ttl_history``, ``expiry``: the TTL shared by all writes to a counter, set or map.
* ``counter_shards``, ``counter``: a counter with per-writer shards and observed resets.
* ``counter_ttl``, ``counter_base``: which TTL applies to its increments, and which to its last PUT.
* ``entry``: the union of these types, and the generic merge.

The operations on them:

* ``reads``: the value that a client reads from an entry.
* ``write_event``, ``backdating``: the ID and timestamp of a local write.
* ``mutations``, ``mv_writes``: PUT and DELETE.
* ``touch``, ``expiry_writes``: changing a TTL.
* ``increment``, ``counter_creation``, ``increment_ttl``, ``increment_timing``: an increment and its TTL.

The add-wins (observed-remove) set and the map have no class of their own. Each member or field is a separate
row (see the key layout in ``model/ids.py``) that holds an ``MvRegister``, or a ``CounterEntry`` once a field
is incremented. ``mutations.write_element`` supersedes only the writes that it has observed, so an add wins
over a concurrent remove.

Local writes continue in ``node/write_path``, and remote merges in ``node/replication/merger.py``.
"""
