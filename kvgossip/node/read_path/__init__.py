"""The read path: turns stored CRDT entries into the values that clients see.

Reads are served from the local replica, and nothing in this package changes stored data.

* ``view.py``: the value of one key, after applying expiry and resolving counters and siblings.
* ``element_ttl.py``: the TTL of an element, apart from that of its set or map.
* ``content_type.py``: the content type of a response.
* ``scan.py``: range scans in bounded steps.
* ``scan_range.py``, ``index_policy.py``: what a scan has left to read, and when it indexes a set or map.
* ``range_delete.py``, ``prefix_delete.py``, ``collection_delete.py``: turn a scan into a series of deletes.
* ``element_pages.py``: reads the elements of a set or map for its deletion.
* ``staged_store.py``: lets a transaction read uncommitted rows.

The rows come from ``node/write_path/committed_rows.py``, and ``service/`` drives the steps.
"""
