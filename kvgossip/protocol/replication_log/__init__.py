"""The replication log, which ``--mechanism log`` uses instead of the batches of ``protocol/gossip``.

Gossiping nodes use it too, but only while their zone has a member of release 0.10.0 or earlier. This package
builds on the terms, the pushes and the single-key rumors of ``protocol/gossip``, which imports nothing from
it.

The log is an in-memory queue of entries, which a node sends to a fixed set of peers in order. In a small
zone, the origin's log goes to all its peers. A larger zone is split into *groups*, and the log goes to the
origin's own group and to one *relay* in each other group. The relay passes the entries on to its group from a
second log, and *reports* that to the origin. A zone that is too large for two hops uses single-key rumors.

The receivers *defer* their gossip, and drop it once the sender's confirmation says that those positions have
been delivered. In a cluster with a single group, a peer that returns from an outage gets what it missed in a
*replay*.

In reading order: ``groups`` divides a zone. ``log`` keeps the entries and each peer's position,
``log_sender`` and ``log_replay`` send them, and ``relay_reports`` and ``deferred_rumors`` are the receivers'
side. ``node/replication/zone_logs.py`` runs the two logs of a node.
"""
