"""Moves keys between files, Redis and a cluster.

An *export* has one batch operation per line, and holds only values. A *backup* has a node's rows with their
metadata (``store/backup_format.py``). ``import`` and ``restore --rollback`` read the current values first,
and write only what differs, as an ordinary client.

A collection's TTL is written by a touch that follows its elements, because an empty collection cannot have a
TTL. Exports of release 0.4.0 and older have no such touches. They give each element its *effective* expiry
time, the earlier of its own and its collection's.

In reading order: ``export_format`` parses an export, and ``import_convert`` turns other formats into one.
``key_writer`` plans and sends the writes, for ``import_file`` and ``redis_import``. ``reconcile`` builds on
it to make a cluster equal to a source, such as the backup of a ``rollback``. ``diff_engine`` only compares.
"""
