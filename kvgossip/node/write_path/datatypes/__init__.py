"""The writes of each data type, which compute a key's new CRDT entry and add it to the next commit.

* ``routing.py``: chooses one of the modules below for a client's change.
* ``register_writes.py``: PUT and DELETE on last-write-wins and multi-value registers.
* ``key_state.py``: the read-modify-write steps that the next three modules share.
* ``counter_writes.py``: increments, and PUT and DELETE on a counter.
* ``element_writes.py``: PUT and DELETE on a set member or a map field.
* ``ttl_writes.py``: changing a TTL, and deleting a set or map by expiring it.
* ``collection_lookup.py``: the TTL of a set or map, and whether it is empty.
* ``fast_kv_write.py``, ``fast_element_write.py``, ``fast_increment.py``: fast paths for the common cases.
"""
