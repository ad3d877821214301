"""The peer-to-peer wire format: versioned, positional MessagePack.

* ``messages``: the declaration of each message, with its type number, its ``handling`` and its ``fields``.
* ``adapters``: conversions for the few field types that msgspec does not encode as the format requires.
* ``push_kinds``: the mechanisms that share ``RumorPush``, and how to tell them apart.
* ``codec``: encoding and bounded decoding of frames.

``replica`` produces and handles the messages, and ``runtime/transport`` carries the frames.
``docs/internals/protocol.md`` describes the protocol.
"""
