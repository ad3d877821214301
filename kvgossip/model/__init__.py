"""The data model: immutable values, their merge functions and their encodings.

The replicated types are state-based CRDTs. Nothing in this layer reads a clock or performs I/O. In reading
order:

* ``ids``: keys, data types and node identifiers.
* ``causality``: dots, hybrid logical clock (HLC) timestamps, version vectors and node clocks.
* ``crdt``: registers, counters and expiry times.
* ``encoding``, ``digest``: the canonical bytes of an entry, and their hashes.
* ``gc``: the rules for tombstone garbage collection.
* ``member``, ``cluster_identity``, ``cluster_secret``, ``aggregate``: the cluster and its nodes.
* ``tokens``, ``history``, ``permissions``, ``idempotency_record``: values behind client features.
* ``database_names``, ``pubsub``: Redis databases and published messages.
* ``version_lineage``: overwritten writes that gossip reports along with an entry.

``store`` persists these values, ``wire`` carries them between nodes, and ``node`` applies them.
"""
