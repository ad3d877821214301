"""Protocol-independent operations on the store, shared by the HTTP, Redis and embedded front ends.

A front end builds a *caller*, the context of one request or connection, waits until the node can serve it,
and passes it to the operations. Each checks the permission, does the work, and updates the session.

* A *permit* holds the account's permissions for one request, and tracks those that the request uses. It is
  revoked if a change of the accounts takes one of them away.
* A *session* is the set of writes that a client has made or read, which it carries between requests as a
  token. A node serves the client only once it has all of them, which gives read-your-writes and monotonic
  reads on any node.
* A node is *incomplete* while it knows that its cluster has data that it has not copied. It cannot tell a
  missing key from one that it has not received, so ``check_complete`` rejects whatever depends on that.

In reading order:

* ``caller``, with ``access``, ``sessions``, ``completeness`` and ``errors``: the context and its rules.
* ``validation`` builds changes, ``operations`` reads and writes single keys, and ``pipeline`` runs many.
* ``ranges``, ``bulk_delete``, ``key_browser`` and ``watch``: operations on ranges of keys.
* ``replica_wait``, with ``dependencies`` and ``ack_queue``: requests with ``copies``.
* ``cached_reads`` and ``read_recorder``: the read cache.
* ``keyspace`` is the Redis data model, ``history`` has versions and reverts, and ``mirror_markers`` records
  which prefixes are mirrored. ``accounts`` changes the replicated accounts.
* ``unknown_accounts`` finds the members that may have an account that this node lacks.
"""
