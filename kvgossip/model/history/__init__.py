"""Version history of keys: records, retention policies and queries over them.

* ``record``, ``record_encoding``: one version of a key, and its encoding.
* ``policy``: which keys have a history, and for how long.
* ``entry_versions``, ``snapshot``: derive records from a CRDT entry.
* ``renewal``: tells a heartbeat from a deliberate change of the TTL.
* ``point_in_time``: the value of a key at a given time. It builds on ``timeline``, ``trimmed_repeats``,
  ``unrecorded_increments`` and ``cumulative_snapshot``, and may answer with an ``unknown_reason``.
* ``version_limit``: which records count toward the limit on versions.
* ``change_marker``: the trace that a deleted set or map leaves.
* ``conflicts``: writes that lost to a concurrent write.

``node/history`` writes, reads and trims the records.
"""
