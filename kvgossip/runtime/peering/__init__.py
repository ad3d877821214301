"""Connects a node to its cluster, on top of the transport.

* ``network.py``: creates the transport, and routes its frames and events.
* ``seed_publisher.py``: passes the seed addresses to the replica.
* ``join_status.py``: tracks whether the node has joined.
* ``advertiser.py``: chooses the addresses that the node advertises.
* ``unreachable_log.py``: decides which connection failures deserve a warning.
"""
