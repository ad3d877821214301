"""The client side of watches: ``watch`` yields changes, and ``follow`` maintains a local mapping.

A *watch* is a stream of JSON events (``api/keys/watch.py``), most of which carry a *token* from which any
node can resume it. ``put``, ``delete`` and ``expire`` report a key. ``present`` means that the client has
caught up, ``mark`` is a heartbeat, and ``end`` closes the stream. ``reset`` invalidates the token, and
precedes a resend of all keys.

A *follower* is a local mapping of the keys under a prefix, which a watch keeps up to date. Its optional
snapshot file (``cache_file``) lets a process start while no node is reachable.

Reading order:

* ``subscription``: the watch protocol, and the policy for reconnecting.
* ``node_health``: when a watch leaves an unhealthy node, and for which one.
* ``node_search``: the search while a node is cut off or is not the first, in threads or in tasks.
* ``change_tracker``: turns watch events into deduplicated changes.
* ``async_watch_loop``: the reconnect loop, from which ``watch_loop`` is generated.
* ``renewal_checks``: finds the keys that are kept alive, for the snapshot file.
* ``snapshot_file``: the format of that file, and which files it may replace.
* ``live_mapping``: the local mapping, and when it is saved.
* ``follower`` and ``async_follower``: the thread or task that updates the mapping.
"""
