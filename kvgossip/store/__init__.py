"""Storage of encoded entries, with an incrementally maintained Merkle tree over them.

A *row* is a stored entry: its key, key hash, digest, timestamp, GC deadline and encoded bytes. The *digest*
is a hash of the key and entry, and the *GC deadline* says when the garbage collector must next examine the
row (``model/gc/deadline.py``). Rows are indexed by key, by *position* (key hash, key), and by deadline in the
*GC index*. They change only in atomic *batches*, which become visible once they are durable and *published*.

The *Merkle tree* lets two stores find their differences at a cost that grows with the differences, and only
logarithmically with the rows, as in Dynamo (DeCandia et al. 2007). Each of its nodes is a *hash range*
(prefix, bits): all 64-bit key hashes whose top ``bits`` bits equal ``prefix``. For example, (0, 0) is the
root, and (0x3F, 8) holds the hashes that start with that byte, which (0x3F0, 12) to (0x3FF, 12) divide among
them. The *fingerprint* of a range is the sum (mod 2**128) of its rows' digests, together with their count. A
*leaf* is a smallest range whose fingerprint is stored. Below the leaves, fingerprints are computed from the
rows.

In reading order: ``interface`` has the ``Store`` protocol and its commit, ``merkle_tree`` and
``merkle_leaves`` the tree and its layout, and ``memory`` and ``sqlite`` the two implementations.
``element_index`` caches the live elements of large sets and maps, and ``backup_format`` is the backup stream.

This layer neither merges entries nor handles messages. ``replica/writes`` builds the batches, and
``replica/repair`` compares the trees.
"""
