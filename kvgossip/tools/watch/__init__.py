"""``kvgossip watch`` and ``kvgossip run``: stream key changes to stdout, files or a child process.

Here, a *target* is the path and query of a watch request. A watch first sends the current keys, and then each
change. Besides these key events, it sends:

* ``present``: the client has now received the current state, or *caught up*.
* ``mark``: a heartbeat.
* ``reset``: the client must discard its state, because all keys will be sent again.
* ``end``: the node is closing the stream.

In reading order: ``event_stream`` reads the events, and ``consumer`` passes them to a command. For ``watch``,
``sync_loop`` runs ``--exec`` and maintains ``--files`` through ``file_sync`` and ``file_origin``. It and
the ``run`` command debounce with ``pending_changes``, and start their child process with ``supervisor``.
"""
