"""Replication between zones: data enters each zone once, through the zone's gateway node.

In reading order:

* ``zone_map``: groups the members by zone and selects each gateway deterministically.
* ``sender``: pushes new writes to one node per zone.
* ``receivers``, ``route``: fail over to another node of the zone, or relay through a third zone.
* ``router``: routes anti-entropy through the gateways.
* ``delegation``: asks the local gateway to run anti-entropy on this node's behalf.
* ``reservations``, ``reachability``: track running transfers and failed peers for the router.

Within a zone, writes spread by ``protocol/gossip/``. ``node/replication/`` connects both to the replica.
"""
