"""Watches: change feeds on keys and prefixes, which a client can resume on any node.

A watch delivers the latest state of each changed key, and its resume token is a version vector
(``model/tokens/watch_token.py``). ``api/keys/watch.py`` streams the results over HTTP.

* ``cursor.py``: the state machine of one watch, which streams, resumes or resets.
* ``delivery.py``: the order in which it sends keys, and when its token advances.
* ``target.py``, ``source.py``: the keys that it follows, and the parts of the node that it reads.
* ``position.py``, ``cutoff_change.py``: the writes, and the expiry of a set or map, that its client knows.
* ``resume.py``, ``resume_point.py``: whether it can resume from a token, and what its client has missed.
* ``key_scan.py``, ``update_reader.py``: the position of its scan, and the reading of rows.
* ``step.py``: the batches that a watch delivers, and their resume tokens.
* ``registry.py``, ``watch_index.py``, ``notifications.py``: notify the watches of commits and expiries.
* ``expiry_poller.py``, ``expiry_index.py``, ``expiry_times.py``: find the values that have expired.
* ``recent_changes.py``, ``missed_keys.py``: let a watch resume without a full scan.
* ``base_clocks.py``: the node clocks to which tokens refer.
"""
