"""Connects a node to its cluster, on top of the transport.

The transport knows only addresses and frames, and the replica can neither resolve names nor see connection
attempts. This package mediates between them. A *join target* is an address that an operator has passed to
``kvgossip join``, and is reported like a seed.

In reading order: ``network`` creates the transport and routes its frames and events. ``seed_publisher``
passes the seeds to the replica, ``join_status`` tracks whether the node has joined, and ``advertiser``
chooses the addresses that it advertises.
"""
