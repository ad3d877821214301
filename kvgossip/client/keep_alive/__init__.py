"""Keeps a key with a TTL alive for as long as its process runs, as service discovery needs.

The *keeper* writes the value, *renews* it with a conditional touch, and *withdraws* it at the end. A
*version* is one write of the key, which a touch does not change. A *replacement* is a newer version with
another value. A node is *cut off* if it cannot reach a majority, and *connected* otherwise.

Several processes may keep one key alive, and each is a *holder*. The *owner* has written the current version,
and the others are *standbys*.

Reading order:

* ``keeper``: registers and renews, without I/O. ``steps`` has the requests and pauses that it asks for.
* ``claims`` and ``withdrawal``: how holders learn of each other, and what one does when it ends.
* ``keep_alive`` and ``async_keep_alive``: the context managers, which perform the steps in a thread or a
  task. ``kvgossip set --keep-alive`` uses the first.
"""
