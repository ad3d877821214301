"""Key history: records the earlier versions of keys, enforces their retention, and reads them.

History records are ordinary LWW rows, so they replicate and expire like client data. Their format is defined
in ``model/history/``.

* ``policy_table.py``: the key prefixes that have history enabled.
* ``history_rows.py``, ``record_rows.py``: access to history rows, and to the records in them.
* ``recorder.py``, ``write_recorder.py``, ``snapshot_recorder.py``: record each write in the same commit.
* ``retirement.py``: starts the retention period of the versions that a write replaces.
* ``backfill.py``: saves unrecorded versions that a merge or GC would discard.
* ``change_markers.py``: remembers when data without a history last changed.
* ``collected_parent.py``: finds the version that a write replaces if GC has removed the key's row.
* ``record_lifecycle.py``: the stages of a stored record.
* ``key_cleaner.py``, ``record_cleaner.py``: trim, purge and expire the records of one key.
* ``retention.py``, ``cleanup_cost.py``: schedule that cleaning in short background steps.
* ``reader.py``, ``record_scan.py``, ``version_state.py``: list and classify the versions of a key.
"""
