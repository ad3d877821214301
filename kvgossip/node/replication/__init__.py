"""Epidemic replication (Demers et al.): gossip for speed, and anti-entropy for completeness.

These modules connect the protocols in ``protocol/gossip/``, ``protocol/anti_entropy/`` and
``protocol/cross_zone/`` to the node's store and group commit.

* ``disseminator.py``: sends committed updates by replication log, rumor or zone gateway.
* ``forwarder.py``: passes on the updates that came from peers.
* ``gossip_peers.py``: derives the disseminator's peers from the member table.
* ``merger.py``: tracks a message from a peer until its entries are fetched and merged.
* ``entry_stager.py``, ``duplicate_rumors.py``, ``row_merge.py``: merge the new entries into the staged state.
* ``merge_history.py``: saves the values that lose those merges to the history.
* ``stale_filter.py``, ``stale_policy.py``, ``deleted_write_filter.py``, ``stale_collections.py``: keep those
  entries from resurrecting garbage-collected data.
* ``anti_entropy.py``: runs both sides of the Merkle tree exchange.
* ``exchange_gate.py``, ``exchange_merges.py``: admit an exchange, and store what it delivers.
* ``transfer_arbiter.py``: keeps exchanges from transferring the same entries twice.
* ``repair_limits.py``: the bandwidth limits for repair traffic.
* ``write_acks.py``: lets a client wait until enough replicas have its write.
* ``write_ack_responder.py``: tells a peer when its write is durable here.
* ``convergence_check.py``: compares the Merkle roots of all members for an operator.
"""
