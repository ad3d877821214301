"""The Python client. Import its public names from the package: ``from kvgossip import Client``.

The logic does no I/O, so that the synchronous client, the ``asyncio`` client, the command line and an
embedded node can share it:

* A *call* is one request with the parser of its response. The request also carries a ``ClientOperation``,
  which an embedded node executes without HTTP. The argument ``do`` is a client's function that sends a call.
* A *listing* is an iterator of calls, one for each page. ``handles.iterate`` drives it.
* A *procedure* is a generator that yields calls and is sent their results. ``handles.run`` drives it.
* A *handle* names a counter, set or map and caches nothing, so every method goes to a node.

``kind`` is a data type: ``kv`` (last-write-wins), ``mv`` (multi-value), ``set`` or ``map``. An *element* is a
set member or a map field, and a *touch* changes a TTL without rewriting the value.

Reading order:

* ``async_client``: the public API, with the results in ``entry`` and the exceptions in ``errors``.
  ``scripts/generate_sync.py`` generates ``client`` from it, and ``handles`` from ``async_handles``.
* ``arguments``, ``calls``, ``element_calls``, ``listings``, ``batch``: validate arguments and build calls.
* ``http/``: connections, failover and session guarantees. ``nodes/`` has their settings.
* ``collections``, ``async_collections``, ``procedures``: counters, sets and maps.
* ``following/``: watches, and the local mappings that they keep up to date.
* ``keep_alive/``: keys that are renewed for as long as their process runs.
* ``history/``: earlier versions of keys, and reverts.
* ``retry``, ``web_session``, ``entry_follower``: support for Django, Flask and OpenFeature.
"""
