"""The write path: turns client operations into CRDT entries, and persists them by group commit.

A write gets a dot and an HLC timestamp, is *staged* in the open batch, and is acknowledged and replicated
only after that batch is durable. ``node/write_dispatch.py`` is the entry point, the CRDTs are in
``model/crdt/``, and ``node/commit_handler.py`` continues after the commit.

* ``operations.py``, ``admission.py``: the client operations, and whether the node accepts them.
* ``datatypes/``: the writes to registers, counters, sets and maps, and TTL changes.
* ``staging_area.py``, ``causal_staging.py``: the rows and the node clock, including staged changes.
* ``group_commit.py``: the commit cycle.
* ``pending_batch.py``, ``staged_row.py``, ``merge_job.py``: the pending batches and their contents.
* ``writer_id.py``, ``hlc_source.py``: the sources of dots and timestamps.
* ``savepoint.py``: undoing a part of a transaction.
* ``scan_hints.py``: speeds up the check of whether a set or map is empty.
* ``deletions.py``: whether a delete has removed a value.
* ``transaction.py``: several reads and writes in one commit.
* ``clock_record.py``, ``gc_index.py``, ``format_markers.py``: metadata that is committed with the rows.
* ``committed_rows.py``: reads the result.
"""
