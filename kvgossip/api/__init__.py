"""The HTTP API for clients and operators.

A handler only parses its request and formats the result. Rules about data belong in ``kvgossip.service``,
which the other front ends share, and whose overview defines *caller*, *permit*, *session* and *incomplete*.

A request takes the cheapest of three paths that can serve it, and gets the same bytes from each:

* ``cached_gets`` replays a stored response, without parsing the request.
* ``fast_path`` serves a *simple request*, a GET, HEAD, PUT or DELETE of one key, without a task.
* ``router`` serves all others. It authenticates the client, and finds the handler in ``routes``.

In reading order: ``server`` accepts clients, ``http_server`` parses their requests into the types of
``http``, and the three paths follow. The handlers are in ``keys``, ``collections``, ``batches``, ``history``,
``admin`` and ``ui``. They share ``access`` (authentication), ``streaming_response`` and ``request_hints``.

Several released JSON fields have older names than the code: ``troubles`` are a node's health problems, such
as ``disk-full``, and ``is_fit`` means that it has none; ``retirement`` is tombstone GC; ``root`` is a Merkle
root; ``stamp`` is an HLC timestamp; and ``copies`` counts the replicas that have a write. Among the
attributes of a ``Node``, ``guard`` is the authenticator, which is None without accounts.
"""
