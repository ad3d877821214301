"""Causality tracking: how writes are identified and ordered, and how sets of them are represented.

A node gives its writes increasing numbers under a *writer* ID. That ID and the number (the *counter*) form a
*dot*, the unique identifier of a write, shown as A:7 in examples. A writer has one counter for all keys, so
the dots of a single key are not consecutive. There are two kinds of sets of dots, and a set *covers* the dots
that it contains:

* A *version vector* has the writes to one key that have been seen. It tells whether a write is concurrent
  with another, or has *superseded* it.
* A *node clock* has the writes to all keys whose effects one node has applied. It tells what a node lacks.

A write also has a *timestamp* from its node's hybrid logical clock (*HLC*). That
follows the wall clock, but moves ahead of the timestamps that the node has seen, unless they lie too far in
the future, so a write is later than the one it replaces. Timestamps decide last-write-wins conflicts, and
which writes a TTL removes. A peer's fast clock can pull them ahead of the local wall time (``wall_ms``).

Sources: Almeida, Baquero, Gonçalves, Preguiça, Fonte, "Scalable and Accurate Causality Tracking for
Eventually Consistent Stores" (2014), and Kulkarni, Demirbas, Madappa, Avva, Leone, "Logical Physical Clocks"
(2014).

In reading order: ``dot``, ``hlc``, ``intervals`` (how both sets are stored), ``version_vector`` and
``node_clock``. ``replica/writes`` issues dots and timestamps, and ``replica/repair`` exchanges node
clocks.
"""
