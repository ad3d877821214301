"""Replication between zones: data enters each zone once, through the zone's gateway node.

In reading order:

* ``zone_map``: groups the members by zone and selects each gateway deterministically.
* ``sender``: pushes new writes to one node per zone.
* ``remote_zone``, ``zone_queue``, ``send_window``: the sender's state, queue and timeouts for one zone.
* ``update``: one queued write.
* ``receivers``: fails over to another node of the zone.
* ``route``, ``relay_selector``: send writes through a third zone if a link fails.
* ``relay_service``: forwards such writes in the third zone.
* ``router``: routes anti-entropy through the gateways.
* ``outgoing_policy``, ``incoming_policy``, ``rejoin_delay``: decide which exchanges may start.
* ``gateway_syncs``: schedules a gateway's exchanges with other zones.
* ``local_role``, ``delegation``: ask the local gateway to run anti-entropy on this node's behalf.
* ``cascades``: passes repaired entries on.
* ``bootstrap_sources``: chooses the peer from which a new node copies the data.
* ``reservations``, ``incoming_backlogs``, ``reachability``: track running transfers and failed peers.

Within a zone, writes spread by ``protocol/gossip/``. ``node/replication/`` connects both to the replica.
"""
