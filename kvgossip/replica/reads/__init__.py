"""The read path: turns stored CRDT entries into the values that clients see.

Reads are served from the local replica, and nothing in this package changes stored data. A *view* is one key
as a read sees it at one moment, after expiry has been applied and counters and siblings have been resolved.
A *scan* reads a range of keys in *steps* that are bounded in rows and bytes, so that no request blocks the
node. A large set or map may have an *index*, a cached and sorted list of its live elements
(``store/element_index.py``), with which a scan skips the deleted and expired ones.

In reading order: ``view`` reads one key, ``scan`` lists and counts ranges, and ``range_delete`` turns a scan
into a series of deletes. The rows come from ``writes/committed_rows.py``, or in a transaction from
``staged_store``. ``service/`` drives the steps.
"""
