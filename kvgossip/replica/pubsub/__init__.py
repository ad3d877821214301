"""Carries subscriptions and published messages between nodes, at most once and in order.

Each node has one ordered *stream* to each live peer, which is opened on first use. It carries the node's
*counts*, the number of its subscribers for each *topic* (a channel or a pattern), and the messages that the
peer wants. A peer is identified by its ``ProcessId``, which changes when it restarts.

Three terms have their own meaning here. A *push* is one numbered frame of a stream, and a *loss probe* asks
the peer which pushes have arrived. A *relay* is a node that forwards a stream whose *origin* has no link to
its *target*.

In reading order: ``router`` is the entry point for subscribing, publishing and received frames.
``subscriptions`` records which peers want which messages, ``stream`` has the two ends of one stream, and
``links`` drives all streams over the available links.

Nothing here is stored, so it runs beside the replica rather than inside it (``runtime/streams/pubsub.py``).
"""
