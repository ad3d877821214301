"""A Redis protocol (RESP2 and RESP3) front end. All data semantics are in the service layer.

All clients share the node's event loop, so a client's commands execute in short *runs*, which are limited in
time and in *cost*: the work that handlers add to ``Keyspace.cost``, in units of one row read. A function that
may take long returns ``Steps``, a generator that yields wherever it may be paused for other clients.
Coroutines pause in ``time_slices.take`` instead.

Writes run in a *transaction*, the client's share of one group commit, with or without MULTI. Their replies
are *provisional* until that commit is durable: they are buffered, and errors replace them if it fails.

In reading order: ``server`` accepts clients, ``connection`` reads their commands with ``parser`` and
``command_reader``, and ``pipeline`` executes them with the handlers in ``commands``, which work on
``client_state``. ``replies`` and ``reply_encoder`` encode the results, and ``reply_buffer`` sends them.
``memory_budget`` bounds what all connections hold, ``cached_replies`` uses the read cache, ``broker``
delivers pub/sub messages, ``failover`` steers Sentinel clients, and ``scripting`` hosts Lua.

Source: https://redis.io/docs/latest/develop/reference/protocol-spec/
"""
