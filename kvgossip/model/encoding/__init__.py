"""Canonical binary encodings. Equal states have equal bytes, so replicas can compare hashes.

* ``entries``: the format, and the entry points for entries and node clocks.
* ``registers``: LWW and multi-value registers.
* ``counters``: counters and collection expiry rows.
* ``members``: persisted membership records.

``store`` and ``wire`` both carry entries in this encoding.
"""
