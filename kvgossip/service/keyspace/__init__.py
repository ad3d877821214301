"""The Redis data model: one namespace of strings, hashes and sets.

A string is one ``Kind.KV`` row. A hash (``Kind.MAP``) or a set is a collection, which exists as long as one
of its elements is neither deleted nor expired.

The types are stored separately, so one name can have several: two nodes may accept ``SET k`` and ``HSET k``
concurrently, and HTTP has a namespace per type. Redis allows only one. On all nodes, a string therefore
*hides* a hash, and both hide a set.

All clients share one event loop, so a long command must not run in one piece. Such an operation is a
generator (``Steps``). Each bare ``yield`` lets other clients run, and ``keyspace.cost`` counts the work that
was done, in rows read.

In reading order: ``keyspace`` is the context that every operation takes, ``naming`` maps Redis names to
storage keys, ``binary_names`` escapes fields and members, ``key_types`` finds the type of a name, and
``staging`` writes. The commands build on those: ``strings``, ``collections``, ``sets``, ``generic`` (DEL,
EXPIRE, COPY), ``listing`` (SCAN), ``databases`` (FLUSHDB), ``fingerprint`` (WATCH), ``wait`` (WAIT) and
``events`` (keyspace notifications). ``claims`` recognizes the rows that listings and notifications omit.
"""
