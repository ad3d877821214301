"""The I/O shell around the sans-I/O replica: the event loop, sockets, threads and clocks.

The *engine* is the only driver of the replica: it feeds it requests, frames, timers and the results of
commits, and performs the effects that it returns. Everything runs on one event loop, except blocking work
such as commits, DNS lookups and logging. A request passes a ``reply`` callback, which is called once, on that
loop. Peers exchange *frames*, encoded messages that the transport does not parse, over *links*
(``transport``).

In reading order: ``node`` is the public ``Node``, which starts, connects and stops all other parts. It is
configured by ``settings``, and ``startup`` opens its ports and its store. ``engine`` drives the replica.
Writes reach it through ``client_writes`` and ``write_batcher``, and commits go to ``disk``. ``peering``
connects the engine to the ``transport``, with the help of ``addresses``. ``graceful_leave`` is the shutdown.
``health`` computes the verdict that all front ends read, and ``activities`` supervises the background tasks.

The other modules are independent services of the node, such as ``read_cache``, ``pubsub``, ``backup``, and
the streams of ``watch_feed`` and ``member_feed``, which share a ``stream_budget``.
"""
