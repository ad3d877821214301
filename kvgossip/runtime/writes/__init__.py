"""The path of client writes from a front end to the replica, which the engine drives.

A write is *queued* until the engine *stages* it on the replica, which gives it a timestamp. Its *origin* is
the client's connection or coroutine, and it is *abandoned* if that client gave up while it had to wait.

In reading order: ``write_batcher`` queues and stages writes, ``abandoned_writes`` finds those to reject, and
``replaced_collections`` completes a Redis SET when the collection that it replaced arrives later.
"""
