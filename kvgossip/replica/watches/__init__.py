"""Watches: change feeds on keys and prefixes, which a client can resume on any node.

A watch follows a *target*: one key, some prefixes, or the elements of a set or map. It scans the existing
keys, and then delivers the latest state of each changed key, in batches called *steps*. Rows are read at
delivery, so a slow client skips intermediate states. An expiry writes nothing, so it is found by its time.

Each step carries a *token* (``model/tokens/watch_token.py``), from which any node can resume::

    clock        A:1-7   the writes that the client has certainly seen
    required     A:1-8   if set, all that it may have seen, since events carry values newer than ``clock``
    wall_ms      12:00   it has been told of all expiries up to this time
    expires_ms   12:30   when the last of its values with a TTL expires

This client needs the keys that were written after A:7 or expired after 12:00. If GC may have removed such a
row, it gets a *reset* instead: it discards its state and receives all keys again.

In reading order: ``registry`` routes changes to the watches, ``cursor`` is the state machine of one watch,
``delivery`` builds its steps, and ``resume`` works out what a returning client has missed. They read the node
through ``source``, and learn of writes from ``changes`` and of expiries from ``expiry``. ``expiry_hold``
holds expiries back while the node is catching up.
The watches of one target share their ``queues`` of changed keys, and ``shared_reads`` lets them read a row
once. ``api/keys/watch.py`` streams the steps over HTTP.
"""
