"""Snapshot transfer: an empty node copies a peer's database file instead of merging its rows one by one.

A *snapshot* is one durable state of a *source*: its rows, their indexes, and the metadata that describes
them. It travels in numbered *blocks*: a header, and then the store's bytes (``store/sqlite/transfer.py``).
The *receiver* stages them outside its database, and *ingests* them once all are verified. It is only a faster
start of the bootstrap (``bootstrap``), which still ends with anti-entropy.

In reading order: ``receiver`` has the steps and the conditions, ``source`` sends the blocks, ``metadata``
picks the records to keep. ``quorums/snapshot_canceler.py`` ends a transfer that blocks a request.
"""
