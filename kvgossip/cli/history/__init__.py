"""The commands for the history of keys: ``history`` and ``revert``.

A node records *versions* only for the keys that a *policy* covers. A policy applies to one prefix and one
kind (``kv`` or ``mv``), and the longest matching prefix wins. A version's *parents* are the versions that the
write replaced on its node. A *lost* version was discarded by last-write-wins in favor of a concurrent write.
A *purged* version is still listed, but an operator has erased its value. A *revert* restores keys to an
earlier version or time.

In reading order: ``command`` dispatches to ``versions`` or to ``policies``. Both it and ``revert`` use
``client`` and ``times``.
"""
