"""Merges the entries that arrive from peers, whether by gossip, by repair or for a read with ``copies``.

The entries of one message form a *merge job*: they are merged with the local rows and staged, and the sender
gets its response once they are durable.

A node that is behind may hold stale rows (``gc``). No tombstone is left to win the merge, so its entries must
be filtered, or they would resurrect deleted data.

In reading order: ``merger`` receives the entries, ``entry_stager`` merges them, ``stale_filter`` removes
stale data from them, and ``early_acks`` keeps them coming while the disk is slow. ``uncontested_writes``
remembers which of them met no rival, for the order of majority writes.
"""
