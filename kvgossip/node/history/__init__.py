"""Key history: records the earlier versions of keys, enforces their retention, and reads them.

History records are ordinary LWW rows, so they replicate and expire like client data. Their format is defined
in ``model/history/``.

* ``policy_table.py``: the key prefixes that have history enabled.
* ``record_rows.py``: access to history rows in the staged state.
* ``recorder.py``: records each write in the same commit.
* ``retention.py``: trims, purges and expires records in the background.
* ``reader.py``: lists the versions of a key.
"""
