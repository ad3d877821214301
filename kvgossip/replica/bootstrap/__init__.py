"""The procedures that keep data safe when a node joins or restarts.

*Bootstrap.* A node that is empty, or was restored from a backup, copies its cluster's data before it serves
clients. It requests *syncs* (anti-entropy exchanges, which move the data), and finishes after one with a
*source*: a peer that has data and is *complete*, that is, not bootstrapping itself. A peer's Hello says
whether its cluster has data, and the health problems in its member record (``Member.health_problems``) say
whether it is complete.

*Catch-up.* A node that has restarted or was paused serves at once, but steers clients to other nodes until it
has the writes that it missed.

In reading order: ``phases`` is the state machine of the bootstrap, ``bootstrap_peers`` tracks which peers
can be a source, and ``copy_progress`` decides how long to wait for one and when the copy is done.
``phase_waits`` decides how long an empty node waits for its seeds, how long a restored node waits for a
survivor, and when a node that has lost rows is complete again. ``writer_id_check`` verifies that a restarted
node can reuse its writer ID, and ``catch_up`` decides when it is current again. ``snapshots`` speeds up the
first copy.
"""
