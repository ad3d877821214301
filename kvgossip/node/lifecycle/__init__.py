"""The procedures that keep data safe when a node joins, restarts or leaves.

* ``bootstrap.py``: a new or restored node copies the cluster's data before it serves clients.
  It uses ``seed_wait.py`` (how long to wait for seeds), ``bootstrap_peers.py`` (which peers have data),
  ``source_tracker.py`` (which have a complete copy), ``source_wait.py`` (how long to wait for one),
  ``partial_copies.py`` (what to do if none is left) and ``copy_progress.py`` (when the copy is done).
* ``writer_id_check.py``: a restarted node verifies that it can reuse its writer ID.
* ``graceful_leave.py``: a stopping node hands its writes over to peers that remain.
  ``handover_estimate.py`` counts the writes that they may still lack.

The data itself moves by ordinary anti-entropy (``node/replication/anti_entropy.py``).
"""
