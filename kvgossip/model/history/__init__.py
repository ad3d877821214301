"""Version history of keys: records, retention policies and queries over them.

A *policy* turns history on for the ``kv`` or ``mv`` keys under a prefix. Each version of such a key then has
a *history record*, which names the versions that it replaced as its *parents*. A record is kept for a
*retention period* (``keep_ms``) after its version was replaced or expired. It is *trimmed* earlier if the key
has more than ``versions_max`` versions. An operator can also *purge* a key, which erases its old values, for
example after a secret has leaked. A *revert* restores keys to their values at an earlier time.

A record's ``Source`` says how it came about. The *original* record of a PUT or DELETE is committed with the
write, and a *late* one is reconstructed from the entry if the original is missing. Increments and touches
carry no value, so their result is recorded, as a *snapshot*. Most are too frequent for that, and share one
*cumulative* snapshot that is saved when the value is replaced or expires.

A *repeat* writes the value that the key already had, and at most renews its TTL. Repeats do not count toward
``versions_max``, so a job that keeps rewriting a key cannot evict its earlier values.

In reading order: ``record`` and ``policy`` define the rows, and ``entry_versions`` derives records from an
entry. ``conflicts`` finds the writes that lost to a concurrent one, and ``point_in_time`` the value at a
given time. ``replica/history`` writes, reads and trims the records.
"""
