"""The data model: immutable values, their merge functions and their encodings.

Every node stores every key, and any node accepts writes. The state of one key is its *entry*, a state-based
CRDT, so nodes that have merged the same writes have equal entries. Nothing in this layer reads a clock or
performs I/O. In reading order, each with the terms that it defines:

* ``ids``: keys, data types and node identifiers (*collection*, *element*).
* ``causality``: how writes are identified and ordered (*dot*, *timestamp*, *version vector*, *node clock*).
* ``crdt``: registers, counters and TTLs (*tombstone*, *sibling*, *context*, *shard*, *touch*, *cutoff*).
* ``encoding``, ``digest``: the canonical bytes of an entry, and their hashes.
* ``gc``: the rules for garbage collection (*GC horizon*).
* ``member``, ``nat_name``, ``cluster_identity``, ``aggregate``: the cluster, its secret and its nodes.
* ``health``: why a node's answers may not be current, and who reacts to that (*verdict*).
* ``tokens``, ``history``, ``permissions``, ``idempotency_record``: values behind client features.
* ``database_names``, ``pubsub``: Redis databases and published messages.
* ``version_lineage``: overwritten writes that gossip reports along with an entry.

``store`` persists these values, ``wire`` carries them between nodes, and ``replica`` applies them.
"""
