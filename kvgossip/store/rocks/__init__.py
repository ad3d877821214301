"""The durable ``Store``, on RocksDB (an LSM tree) through the rocksdict binding.

A commit appends one batch to the write-ahead log (*WAL*) and syncs it. RocksDB later flushes its memtables to
*SST files* in level 0. A *compaction* merges files with those that they overlap in the next level, and drops
the *garbage*: overwritten and deleted data. That is unrelated to the node's GC of tombstones. A compaction
writes its output before it deletes its input, so it temporarily needs as much space as it reads.

RocksDB exposes a batch as soon as it is written, so the store *pins* a view that predates the batch, and
serves reads from it until the batch is published. The index by key hash, the GC index and the Merkle tree are
*derived data*, which a start can rebuild from the rows.

In reading order: ``schema`` has the key layout, ``store`` the commit, and ``reads`` the views and scans.
``database`` opens a data directory, with the help of ``directory``, ``files``, ``errors`` and ``progress``.
After a crash, ``manifest`` and ``wal_checks`` remove unsynced data and detect lost writes, using
``log_format`` and ``markers``.
``startup`` checks the format, and loads or rebuilds the derived data.
``live_files`` detects files that are removed while the database is open, and ``file_recovery`` restores them.
``limits``, ``disk_space`` and ``compaction`` deal with a nearly full disk.
``snapshot_transfer`` exports the records for a new node, and stages them there.
``availability`` tells whether rocksdict is installed.
``repair`` has the offline repair and restore, and ``ownership`` lets root run them for another user.
"""
