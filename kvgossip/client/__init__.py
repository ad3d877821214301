"""The Python client. Import its public names from the package: ``from kvgossip import Client``.

Reading order:

* ``async_client``: the public API. ``scripts/generate_sync.py`` generates ``client`` from it.
* ``calls``, ``element_calls``, ``listings``, ``batch``: build requests and parse responses, without I/O.
* ``http/``: connections, failover and session guarantees.
* ``collections``, ``async_collections``, ``procedures``: counters, sets and maps.
* ``following/``: watches, and the local mappings that they keep up to date.
* ``history/``: earlier versions of keys, and reverts.
* ``retry``, ``web_session``: support for the Django and Flask back ends.
"""
