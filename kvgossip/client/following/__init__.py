"""The client side of watches: ``watch`` yields changes, and ``follow`` maintains a local mapping.

Reading order:

* ``subscription``: the watch protocol and its resume tokens.
* ``change_tracker``: turns watch events into deduplicated changes.
* ``async_watch_loop`` and ``reconnect_policy``: reconnection with backoff and failover.
* ``live_mapping`` and ``snapshot_file``: the local mapping and its copy on disk.
* ``follower`` and ``async_follower``: the thread or task that updates the mapping.
* ``reader_thread``: starts and stops that thread without locks.
"""
