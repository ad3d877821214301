"""The I/O shell around the sans-I/O replica: the event loop, sockets, threads and clocks.

The *engine* is the only driver of the replica: it feeds it requests, frames, timers and the results of
commits, and performs the effects that it returns. Everything runs on one event loop, except blocking work
such as commits, DNS lookups and logging. A request passes a ``reply`` callback, which is called once, on that
loop. Peers exchange *frames*, encoded messages that the transport does not parse, over *links*
(``transport``).

In reading order: ``node`` is the public ``Node``, which starts, connects and stops all other parts. It is
configured by ``settings``, and ``startup`` opens its ports and its store. ``engine`` drives the replica, and
``replica_timer`` wakes it. The methods in ``client_writes`` pass it requests, which wait in ``writes`` and
end on ``disk``. ``peering`` connects the engine to the ``transport``, with the help of ``addresses``.
``graceful_leave`` is the shutdown. ``health`` computes the verdict that all front ends read, and
``activities`` supervises the background tasks.

The rest are independent services of the node, such as ``accounts``, ``streams``, ``read_cache`` with
its ``listing_index``, and ``backup``.
"""
