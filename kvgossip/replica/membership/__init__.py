"""Who belongs to the cluster: the handshake, the cluster identity, the stored members and their zones.

Two nodes begin with a *handshake*. Each sends a *Hello*, which says who it is, which cluster it is in, and
what it knows about the receiver. A node accepts other messages only from a peer that it has *admitted*, and
sends it no data until the handshake is complete.

A *cluster identity* is a cluster ID plus the key of the Merkle tree's hashes (``digest_seed``). Every new
node creates its own, and contacts its *seeds*, the addresses at which it is configured to look for others.
Finding a cluster is therefore a *merge*, in which one side *adopts* the other's identity. A node *joins* when
it adopts the ID of a cluster with data, and the peer from which it takes the ID is its *introducer*. It must
then copy that data (``bootstrap``).

Unrelated clusters must stay apart, although their names and secrets may be the same defaults, and one may
reuse an address of the other. So each Hello also says whether its sender has found its cluster::

    LOOKING   Not yet: one of its seeds has not responded.
    ALONE     Not yet: it has no seed left to wait for, but still lacks either data or peers.
    SETTLED   Yes: it belongs to a cluster with data, and seeds can no longer lead it into another.

A *zone* is a group of nodes, such as a data center, and traffic between zones is expensive. The other nodes
of a node's own zone are its *neighbors*. One node of each zone is its *gateway*: the first live member in a
ranking that all nodes compute alike (``zone_map``). ``border`` decides which nodes have links to other zones,
and ``peer_selection`` chooses random peers, mostly within the zone. ``swim`` detects failures.

In reading order: ``peer_registry`` creates the components and keeps the member table on disk, ``handshake``
exchanges the Hellos, ``seed_list`` tracks where the seeds lead, and ``seed_discovery`` decides when the node
settles. ``cluster_check`` admits a peer, rejects it by the ``merge_rule`` or decides to adopt its identity,
and ``local_cluster`` carries out an adoption. ``member_views`` derives answers from the member table, and
``peer_events.py`` passes its changes on to the other components. ``absent_members`` forgets the members
that stay away, and ``outdated_peers`` tracks the peers that are refused for their release.
``copied_directory`` keeps a copy of a data directory from joining unasked.
"""
