"""The peer-to-peer wire format: versioned, positional MessagePack.

* ``messages``: every message type, grouped by protocol.
* ``codec``: encoding, bounded decoding, and the table of type numbers.

``protocol`` and ``node`` produce and handle the messages, and ``runtime/transport`` carries the frames.
``docs/PROTOCOL.md`` is the specification.
"""
