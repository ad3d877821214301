"""The client's HTTP/1.1 stack, with connection pooling, failover and session guarantees.

Reading order:

* ``request``: the request, response and call types.
* ``failover``, ``node_order`` and ``session``: decide which node gets a request, without I/O.
* ``pool`` and ``connection``, or their ``async_`` counterparts: perform the I/O.
* ``request_encoder`` and ``response_parser``: the wire format.
"""
