"""The sans-I/O core of a node: a full replica of the data, without sockets, threads or a clock.

This package connects the CRDTs (``model/``), the storage engine (``store/``) and the gossip, anti-entropy and
SWIM state machines (``protocol/``). Inputs are method calls that carry the current time, and outputs are
effect values. ``runtime/`` performs the effects in production, and ``sim/`` in the simulator.

Reading order:

* ``replica.py``, ``replica_queries.py``, ``interface/``: the facade, and its inputs and outputs.
* ``components.py``, ``component_hooks.py``, ``component_registry.py``: wiring and scheduling.
* ``write_dispatch.py``, ``write_path/``, ``commit_handler.py``: a client write, up to its response.
* ``commit_announcer.py``, ``commit_failure.py``: what else follows a successful or a failed commit.
* ``transactions.py``, ``write_lock.py``: several reads and writes in isolation.
* ``read_path/``, ``watches/``, ``history/``: reads, change feeds and earlier versions.
* ``inbound.py``, ``outbound.py``, ``replication/``: peer messages, gossip and anti-entropy.
* ``deferred_messages.py``: peer messages that wait for a transaction to end.
* ``membership/``, ``peer_events.py``, ``lifecycle/``: joining, bootstrapping and leaving.
* ``gc/``, ``clocks/``: tombstone garbage collection, expiry and clock correction.
* ``replacement_log.py``: the names that Redis clients have recently replaced.
* ``database_marker.py``: whether the Redis databases 1 to 15 can be used.
* ``scrubber.py``, ``tree_check.py``, ``entry_census.py``: the background check of the stored rows.
* ``health.py``, ``lag/``, ``traffic_stats.py``, ``last_backup.py``: self-monitoring.
"""
