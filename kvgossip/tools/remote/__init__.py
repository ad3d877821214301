"""Requests from commands to nodes, whose failures become error messages and exit codes.

``client`` and ``reply`` adapt the transport of the Python client (``client/http``) to a command's ``nodes``.
``batches`` and ``current_values`` build on them to write and read many keys.

A node is *cut off* if its cluster has other members, but it cannot complete an anti-entropy round with any of
them. It still serves clients, with data that may be stale. ``guards``, ``readiness`` and ``seed_warning``
decide whether its listings can be trusted.
"""
