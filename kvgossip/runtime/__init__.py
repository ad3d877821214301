"""The I/O shell around the sans-I/O replica: the event loop, sockets, threads and clocks.

Start with these modules:

* ``node.py``: the public ``Node``, which starts, connects and stops all other parts.
* ``engine.py``: feeds inputs to the replica and performs its effects.
* ``peering/``: connects the engine to the transport, and tracks seeds and advertised addresses.
* ``transport/``: authenticated WebSocket links to peers.
* ``disk/``: the commit thread and background compaction.
* ``settings.py`` and ``startup.py``: configuration, and opening the ports and the store.
"""
