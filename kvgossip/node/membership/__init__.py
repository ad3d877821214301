"""Connects SWIM membership to the node: the Hello handshake, cluster identity and persistence.

The failure detector and the member table are in ``protocol/swim/``. ``node/peer_events.py`` passes membership
changes on to the other components.

* ``local_member.py``: this node's own member record.
* ``peer_registry.py``: creates the components below, and keeps the member table on disk.
* ``handshake.py``: exchanges Hellos, and holds back data until then.
* ``absent_members.py``: ages out the members that are gone.
* ``member_statuses.py``: describes the members for status queries.
* ``seed_discovery.py``: whether the seeds may still lead this node into another cluster.
* ``merge_rules.py``: whether this node may merge with a peer that has another cluster ID.
* ``identity_precedence.py``: whose identity survives that merge.
* ``identity_arbiter.py``: applies both rules, and their exceptions, to each Hello.
* ``cluster_check.py``: admits or rejects the peer accordingly.
* ``local_cluster.py``: this node's cluster identity, and how it changes in a merge.
* ``join_history.py``: tells the bootstrap that this node has joined a cluster with data.
* ``foreign_nodes.py``: the nodes that were rejected because they belong to another cluster.
* ``introducer.py``: the peer through which this node joined a cluster with data.
* ``ttl_format.py``: whether all members can read the current format of TTLs.
* ``zone_members.py``, ``full_disks.py``: views of the member table for replication.
"""
