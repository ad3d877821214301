"""Connects a node to its cluster, on top of the transport.

* ``network.py``: creates the transport, and routes its frames and events.
* ``join_status.py``: passes the seeds to the replica, and tracks whether the node has joined.
* ``advertiser.py``: chooses the addresses that the node advertises.
* ``unreachable_log.py``: decides which connection failures deserve a warning.
"""
