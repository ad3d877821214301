"""Garbage collection of expired values and tombstones, based on causal stability.

A tombstone is removed only once it is within the GC horizon: the writes that every member has seen.

* ``horizon_state.py``: the horizon in effect on this node, and the latest one that it knows of.
* ``coordinator.py``, ``leader_turn.py``: decide when to agree on a new horizon, and which member leads.
* ``backlog.py``, ``status.py``: what is waiting for a new horizon, and which members block it.
* ``tombstone_collector.py``: schedules the removal of expired values and tombstones.
* ``exchange_pause.py``: pauses anti-entropy during that removal.
* ``pass_schedule.py``: decides when tombstones are removed.
* ``expiry_sweeper.py``: decides when expired values become tombstones.
* ``scanner.py``: rewrites and removes the rows that are due.
* ``ttl_sweep.py``: replaces the expired values of a row with tombstones.
* ``index_rebuild.py``: rebuilds the index of due rows after an upgrade or data loss.
* ``counter_resets.py``: remembers deleted counter totals after their tombstones are gone.

The horizon is defined in ``model/gc/horizon.py`` and agreed on in ``protocol/gc_agreement.py``.
``model/gc/resurrection.py`` stops a node that missed a horizon from bringing deleted data back.
"""
