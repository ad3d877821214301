"""Storage of encoded entries, with an incrementally maintained Merkle tree over them.

The tree serves anti-entropy as in Dynamo (DeCandia et al. 2007). This layer neither merges entries nor
handles messages. In reading order:

* ``interface``: the ``Store`` protocol and its three-phase commit.
* ``merkle_tree``, ``merkle_leaves``: the tree, and its layout in memory and on disk.
* ``hash_ranges``, ``merkle_updates``: the ranges that its nodes cover, and how a commit changes them.
* ``memory``: the in-memory implementation.
* ``rocks``: the RocksDB implementation.
* ``element_index``, ``live_keys``: an in-memory index of the live elements of large sets and maps.
* ``backup_format``: the backup stream.

``node/write_path`` builds the batches, and ``protocol/anti_entropy`` compares the trees.
"""
