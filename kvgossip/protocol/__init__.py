"""The peer-to-peer protocols, as sans-I/O state machines.

Each state machine takes messages and the current time as arguments, queues outgoing messages in an
``Outbox``, and reports its next deadline. None of them reads a clock or opens a socket.

In reading order:

* ``outbox``: the queue of outgoing messages.
* ``gossip``: best-effort dissemination of new writes by rumor mongering (Demers et al. 1987).
* ``anti_entropy``: Merkle tree repair of everything that gossip missed.
* ``swim``: membership and failure detection.
* ``gc_agreement``, ``gc_leader``, ``gc_round``: agreement on the horizon for tombstone GC.
* ``chunk_fetcher``, ``chunk_source``, ``chunk_memory``, ``chunk_server``: chunked transfer of large entries.
* ``peer_selection``, ``cross_zone``: zone-aware peer selection and replication between zones.
* ``flow_control``: congestion windows, retransmission and bandwidth limits.
* ``clock_skew``: estimates of the peers' wall-clock offsets.
* ``clock_states``: whether a node trusts its own wall clock.
* ``aggregation``: cluster-wide statistics by push-sum.
* ``pubsub``: published messages. It runs beside the replica, and sends through a callback.

The messages are defined in ``wire/messages.py``. The ``node`` package combines these state machines with the
store to form a replica.
"""
