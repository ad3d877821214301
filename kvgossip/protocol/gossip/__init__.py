"""Fast, best-effort dissemination of new writes. Anti-entropy repairs whatever it misses.

Source: Demers et al., "Epidemic Algorithms for Replicated Database Maintenance" (1987). In reading order:

* ``rumor_mongering``: forwards each update to random peers until most of them already have it.
* ``replication_log``: in a small cluster, sends local writes directly to every peer, in order.
* ``deferred_rumors``: avoids gossiping updates that their writer's log delivers to all peers.
* ``log_replay``: sends a returning peer the log entries that it missed.
* ``log_pacing``: sends larger, less frequent batches when the peers are slow.

``node/replication/disseminator.py`` feeds committed writes to these state machines, and
``protocol/cross_zone/`` carries them to other zones.
"""
