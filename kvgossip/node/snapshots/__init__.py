"""Snapshot transfer: an empty node copies a peer's stored records instead of merging its rows one by one.

A *snapshot* is one durable state of a *source*: its rows, their indexes, and the metadata that describes
them. It travels as a byte stream (``store/snapshot_stream.py``) in numbered *blocks*. The *receiver* stages
them outside its database, and *ingests* them once all are verified. It is only a faster start of the
bootstrap (``node/lifecycle``), which still ends with anti-entropy.

In reading order: ``receiver`` has the steps and the conditions, ``source`` sends the blocks, ``metadata``
decides which records travel. ``node/replication/snapshot_canceler.py`` ends a transfer that blocks a request.
"""
