"""Handlers for ``/v1/set`` and ``/v1/map``.

Their argument ``collection`` is the storage key of the set or map, whose first byte is its ``Kind``. Each
element is stored under a key of its own, so they reuse much of ``api/keys``.

In reading order: ``element`` serves one member or field, ``listing`` reads many, and ``bulk`` changes many.
"""
