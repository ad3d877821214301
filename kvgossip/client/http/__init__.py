"""The client's HTTP/1.1 stack, with connection pooling, failover and session guarantees.

Generators decide which node gets a request, and do no I/O. They yield each *attempt* (a node and a request),
are sent its response or error, and return the final response. The pools only perform the attempts.

Every failure reports whether a node may have applied the request (``maybe_applied``). A write can safely fail
over to another node only if none has.

Reading order:

* ``request``: the request, response and call types. ``urls`` builds request targets.
* ``failover``, ``session`` and ``resend``: the generators.
* ``pool``, ``connection`` and ``transport``, or ``async_pool``: the I/O.
* ``probation`` and ``failback``: the return to an earlier URL.
* ``distance``: finds the nearest node.
* ``name_lookup``: resolves host names within the timeout.
* ``timeouts``: the additional time for long jobs, and for writes that wait for other nodes.
* ``in_flight``: discards a request that the client has given up.
* ``request_encoder`` and ``response_parser``: the wire format.
* ``connection_errors``: explains failures, and the responses of proxies.
"""
