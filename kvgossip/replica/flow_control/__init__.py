"""Flow control shared by gossip, anti-entropy and chunked transfers.

The state machines cannot see a link's queues, so they infer its speed from the delay of responses. Without a
measurement, they assume a *slow link* of 256 kbit/s.

A push is *in flight* until the peer has committed and acknowledged it. Windows count it only while it is *in
transit*, which an early acknowledgment ends sooner (``merging/early_acks.py``).

* ``allowance``: a peer's *allowance*, which is how much data may be ahead of a new write on the way to it.
* ``fair_queue``: lets small writes and renewals overtake an import.
* ``congestion_window``: a delay-based limit on the bytes in flight.
* ``delay_probe``: tells a route that has become longer from a queue.
* ``retransmission``: timers that distinguish a slow link from a lost message.
* ``token_bucket``, ``repair_limits``: the bandwidth limit for repair traffic, and the peers that it covers.
* ``repair_batch``: splits repair batches so that they do not stall clients.

Anti-entropy has its own window in ``repair/request_window.py``. The send queues are in
``runtime/transport/``.
"""
