"""Sends new writes to other zones, so that each write enters a zone only once.

A write's origin pushes it to one *receiver* in each other zone, which spreads it there like its own. In a
small zone, that is the gateway (``membership/zone_map.py``). In a larger one, each origin has a receiver of
its own, so that no node does all the work. If the link to a zone fails, writes go through a *relay*, a third
zone that forwards them to that *target*. A write that has no way to a zone is *left to anti-entropy*. A
*reachability probe* is an empty push whose acknowledgment shows that a node of another zone can be reached
directly.

``sender`` pushes and relays the writes, using a ``zone_queue`` and a ``remote_zone`` for each zone. In the
examples, A1 is the gateway of zone A, and A2 is its neighbor.
"""
