"""Events that a node pushes to its clients: changes to keys, membership events and pub/sub messages.

A *feed* serves one kind of event to the whole node, and a *subscription* is one client's share of it. A slow
client delays no other.

In reading order: ``watch_feed`` serves watches, for which ``watch_health`` reports the node's health.
``member_feed`` serves membership events, and ``pubsub`` the channels of Redis clients. ``stream_budget``
limits the memory of streamed responses that clients have not read yet, and ``write_buffers`` that of their
transports.
"""
