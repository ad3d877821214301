"""The peer transport: one authenticated, optionally encrypted WebSocket link per pair of nodes.

Start with these modules:

* ``transport.py`` and ``peer_state.py``: sending frames by address, and the peer table.
* ``connector.py``: what happens when a connection opens, fails or closes.
* ``dial_scheduler.py``: when to connect and reconnect.
* ``link_opener.py`` and ``handshake.py``: mutual authentication and simultaneous connects.
* ``link.py``, ``keepalive.py`` and ``send_queue.py``: an open connection, its timeouts and priority lanes.
* ``websocket.py``: the socket interface over aiohttp, with its client and server beside it.
* ``wan/``: adapting a link to a slow network path.
"""
