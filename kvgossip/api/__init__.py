"""The HTTP API for clients and operators.

``server`` opens the port and ``http_server`` parses requests. Simple single-key requests take ``fast_path``.
All others go through ``router``, which finds their handlers in ``routes``. The handlers are in ``keys``,
``collections``, ``batches``, ``history``, ``admin`` and ``ui``. Rules about data belong in
``kvgossip.service``, which the other front ends share.
"""
