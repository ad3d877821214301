"""The writes of each data type, which compute a key's new CRDT entry and stage it.

A write reads the old row, chooses a dot and a timestamp later than that row's, has ``model/crdt/`` compute
the new entry, and stages it. Only staging uses up the dot and the timestamp, so a write can be rejected until
then, and a rejected write stages nothing. An unreadable row raises ``CorruptRowError``.

The most frequent writes first try a *fast path* (``try_stage_*``), which gives the same result as the general
path. In any unusual case, including every rejection, it changes nothing and returns None. The fast paths for
registers and elements derive the old row's ``RowSummary`` from its bytes, with ``peek_*`` calls that read a
few fields without decoding the row, and return None if it has another shape.

In reading order: ``routing`` sends a change to ``register_writes``, ``counter_writes``, ``element_writes`` or
``ttl_writes``. The last three share the read-modify-write steps of ``key_state``.
"""
