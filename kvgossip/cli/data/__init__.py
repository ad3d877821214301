"""Bulk data commands: ``export``, ``import``, ``load``, ``diff``, ``backup``, ``restore`` and others.

An *export* has one batch operation per line, and holds only values. A *backup* has a node's rows with their
metadata (``store/backup_format.py``). ``import`` and ``restore --rollback`` read the current values first,
and write only what differs, as an ordinary client.

A collection's TTL is written by a touch that follows its elements, because an empty collection cannot have a
TTL. Exports of release 0.4.0 and older have no such touches. They give each element its *effective* expiry
time, the earlier of its own and its collection's.

In reading order:

* ``export_keys`` writes an export, and ``export_format`` parses it.
* ``import_keys`` runs ``import_file`` or ``redis_import``. ``import_convert`` turns other formats into export
  lines.
* ``key_writer`` plans and sends the writes. ``reconcile`` builds on it to make a cluster equal to a source.
* ``diff`` runs ``diff_engine``, and ``restore`` runs ``restore_into`` or ``rollback``.
"""
